package accuracy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// The experiments in this file measure the rows of "Limits under faults" in limiter/DESIGN.md.

// send sends requests one after the other, to each of the nodes in turn, and returns how many were admitted.
func (bed *testbed) send(requests int, path, caller string, nodes ...int) (admitted int) {
	for i := range requests {
		if bed.get(nodes[i%len(nodes)], path, caller, "X-Short", "1") == http.StatusOK {
			admitted++
		}
	}
	return admitted
}

// holdStreams opens requests that do not end before the experiment, and returns how many were admitted.
func (bed *testbed) holdStreams(requests int, path, caller string, node int) (admitted int) {
	for range requests {
		if resp := bed.open(node, path, caller); resp != nil {
			bed.TB.Cleanup(func() { _ = resp.Body.Close() })
			if resp.StatusCode == http.StatusOK {
				admitted++
			}
		}
	}
	return admitted
}

// addRejection sends one more request to the first node, and adds a row for its response. That must be an error with
// the code, and with a Retry-After of the wanted seconds.
func (bed *testbed) addRejection(path, caller, code string, wantRetryAfter interval) {
	resp := bed.open(nodeA, path, caller)
	if resp == nil {
		bed.TB.Fatal("the node does not respond")
	}
	defer resp.Body.Close()

	var problem struct{ Code string }
	_ = json.NewDecoder(resp.Body).Decode(&problem) // an admitted request has none
	seconds, _ := strconv.Atoi(resp.Header.Get("Retry-After"))
	value := float64(seconds)
	if problem.Code != code {
		value = -1 // outside all bounds
	}
	bed.addRow("then `"+code+"` with Retry-After, s", value, wantRetryAfter, "%d, %s", seconds, problem.Code)
}

// loseRedis kills Redis, and returns when all nodes have noticed it.
func (bed *testbed) loseRedis(path string) {
	bed.Redis.Stop()
	bed.send(10*size, path, "somebody else", allNodes...) // a node gives up after 5 failed calls (FailuresToOpen)
	waitForLocalLimits(bed.Cluster)
}

// outageExperiments measure what callers get while no node reaches Redis.
func outageExperiments() []experiment {
	const quota = 600
	const retryAfter = 5 // seconds, while a quota cannot be checked
	const monthly = `
routes:
  - path: "/quota"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: quota, key_by: "header:X-Caller", quota: 600, per: month, strict: false}]
`
	return []experiment{
		{
			name:   "a used-up quota, a rolling restart, then Redis is killed",
			load:   "600 per month",
			config: monthly,
			run: func(bed *testbed) {
				bed.addCount("admitted before", bed.send(quota+30, "/quota", "ann", nodeA), exactly(quota))

				// After their restart, the nodes do not know that the quota is used up.
				for i := range size {
					bed.RestartNode(i)
				}
				harness.WaitForMembers(bed.TB, bed.Nodes)
				bed.loseRedis("/quota")

				admitted := bed.send(quota+30, "/quota", "ann", allNodes...)
				bed.addCount("admitted without Redis", admitted, exactly(quota))
				bed.addRejection("/quota", "ann", "quota-unavailable", exactly(retryAfter))
			},
		},
		{
			name: "quotas while Redis is killed",
			load: "600 per month",
			config: `
routes:
  - path: "/quota"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: quota, key_by: "header:X-Caller", quota: 600, per: month}]
  - path: "/closed"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: closed, key_by: "header:X-Caller", quota: 600, per: month, on_redis_down: closed}]
`,
			isQuick: true,
			run: func(bed *testbed) {
				bed.send(quota+30, "/quota", "used up", nodeA)
				bed.send(quota/2, "/quota", "known", allNodes...)
				bed.loseRedis("/quota")

				admitted := bed.send(quota, "/quota", "known", allNodes...)
				bed.addCount("admitted of a caller with 300 left", admitted, within(quota/2-size, quota/2+size))
				bed.addRejection("/quota", "known", "quota-unavailable", exactly(retryAfter))

				admitted = bed.send(30, "/quota", "used up", nodeA)
				bed.addCount("admitted of a quota that the node knows to be used up", admitted, exactly(0))
				bed.addRejection("/quota", "used up", "quota-exceeded", atLeast(1))

				admitted = bed.send(quota+30, "/quota", "new", allNodes...)
				bed.addCount("admitted of a new caller", admitted, exactly(quota))

				admitted = bed.send(30, "/closed", "new", allNodes...)
				bed.addCount("admitted with `on_redis_down: closed`", admitted, exactly(0))
				bed.addRejection("/closed", "new", "quota-unavailable", exactly(retryAfter))
			},
		},
		{
			name:   "a quota is used up on another node, then Redis is killed twice",
			load:   "600 per month",
			config: monthly,
			run: func(bed *testbed) {
				// Two nodes see the caller once, and do not learn that the third admits the rest.
				used := bed.send(2, "/quota", "ann", nodeA, nodeB)
				used += bed.send(quota, "/quota", "ann", nodeC)
				if err := bed.Redis.Client.Save(bed.TB.Context()).Err(); err != nil {
					bed.TB.Fatal(err)
				}

				bed.loseRedis("/quota")
				used += bed.send(quota, "/quota", "ann", allNodes...)
				bed.addCount("admitted beyond the quota", used-quota, within(0, 2*quota/size))

				bed.Redis.Start()
				bed.WaitForRedis()
				bed.loseRedis("/quota")
				bed.addCount("admitted in the second outage", bed.send(quota, "/quota", "ann", allNodes...), exactly(0))
			},
		},
		{
			name: "callers stay with one node for 45 s, then Redis is killed",
			load: "4/s, or with pauses of 4 to 42 s",
			config: `
routes:
  - path: "/quota"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: quota, key_by: "header:X-Caller", quota: 600, per: month, strict: false}]
  - path: "/rate"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: rate, key_by: "header:X-Caller", rate: 600, per: minute, strict: false}]
  - path: "/six"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: six, key_by: "header:X-Caller", rate: 6, per: minute}]
  - path: "/hourly"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: hourly, key_by: "header:X-Caller", rate: 60, per: hour}]
  - path: "/permits"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: permits, key_by: "header:X-Caller", concurrency: 6}]
`,
			run: stickyCallers,
		},
	}
}

// stickyCallers measures what callers who use only one node get without Redis: their whole rate limit, but only that
// node's third of what is left of a quota, and of the permits.
func stickyCallers(bed *testbed) {
	end, _ := bed.stream()
	defer close(end)

	// For 45 s, each caller sends in its own rhythm. That is more than stickyTime, the 40 s after which a node may
	// admit the whole rate of a caller who has used no other node.
	const tick = time.Second / 4
	start := time.Now()
	for at := time.Duration(0); at < 45*time.Second; at += tick {
		time.Sleep(time.Until(start.Add(at)))
		bed.send(1, "/rate", "steady", nodeA)
		bed.send(1, "/permits", "steady", nodeA)
		bed.send(1, "/quota", "steady", nodeA)
		if at%(4*time.Second) == 0 {
			bed.send(1, "/rate", "slow", nodeA)
		}
		if at%(11*time.Second) == 0 {
			bed.send(1, "/six", "slow", nodeA)
		}
		if at%(21*time.Second) == 0 {
			bed.send(10, "/rate", "batches", nodeA)
			nextNode := int(at / (21 * time.Second))
			bed.send(1, "/hourly", "round robin", nextNode)
		}
		if at%(42*time.Second) == 0 {
			bed.send(1, "/hourly", "slow", nodeA)
		}
	}

	bed.loseRedis("/rate")
	bed.upstream.Handle(func(http.ResponseWriter, *http.Request) {})

	// Now each caller sends more than its limit.
	for _, caller := range []string{"steady", "slow", "batches"} {
		start := time.Now()
		admitted := bed.send(900, "/rate", caller, nodeA)
		allowed := 600 + 10*time.Since(start).Seconds() // the burst, and 600 a minute
		ratio := float64(admitted) / allowed
		bed.addRow("600 per minute, "+caller+": admitted / (B + R·t)", ratio, within(.95, 1.01), "%.4f", ratio)
	}
	bed.addCount("6 per minute, a request every 11 s: admitted", bed.send(12, "/six", "slow", nodeA), within(4, 6))
	bed.addCount("60 per hour, a request every 42 s: admitted", bed.send(90, "/hourly", "slow", nodeA), within(55, 60))

	// A node does not know what the others have admitted since its last call.
	admitted := bed.send(180, "/hourly", "round robin", allNodes...)
	bed.addCount("60 per hour, round robin: admitted by all nodes", admitted, within(50, 63))

	admitted = bed.send(420, "/quota", "steady", nodeA)
	bed.addCount("quota with 420 left: admitted, a third less what was unreported", admitted, within(138, 140))

	endOfHeld, _ := bed.stream()
	defer close(endOfHeld)
	bed.addCount("concurrency of 6: admitted", bed.holdStreams(6, "/permits", "steady", nodeA), exactly(2))
}

// timeToRestore is how long nodes may need to notice an empty Redis, which they probe each second, and to restore it.
const timeToRestore = 3 * time.Second

// dataLossExperiments measure what survives when Redis loses data.
func dataLossExperiments() []experiment {
	const smallQuota = `
routes:
  - path: "/quota"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: quota, key_by: "header:X-Caller", quota: 20, per: month}]
`
	return []experiment{
		{
			name:    "each master of a Redis Cluster loses its data in turn",
			load:    "30 used-up quotas of 20",
			config:  smallQuota,
			masters: 3,
			run: func(bed *testbed) {
				for i, master := range bed.masters {
					// Each round has 30 new callers, whose buckets are spread over the masters.
					sendForEachCaller := func(requests, node int) (admitted int) {
						for caller := range 30 {
							admitted += bed.send(requests, "/quota", fmt.Sprint(i, "-", caller), node)
						}
						return admitted
					}
					sendForEachCaller(20, nodeA)
					if master.Client.DBSize(bed.TB.Context()).Val() < 3 {
						bed.TB.Fatal("the master has no buckets to lose")
					}

					if err := master.Client.FlushAll(bed.TB.Context()).Err(); err != nil {
						bed.TB.Fatal(err)
					}
					time.Sleep(timeToRestore)

					admitted := sendForEachCaller(5, nodeB)
					bed.addCount(fmt.Sprintf("admitted by another node, master %d", i+1), admitted, exactly(0))
				}
			},
		},
		{
			name:    "an operator refunds a quota, then FLUSHALL",
			load:    "20 per month",
			config:  smallQuota,
			isQuick: true,
			run: func(bed *testbed) {
				bed.send(30, "/quota", "ann", nodeA, nodeB)
				resp := bed.Nodes[nodeC].AdminRequest("POST", "/limits/quota?key=ann", `{"return": 20}`)
				if resp.Status != http.StatusOK {
					bed.TB.Fatalf("cannot refund: %s", resp.Body)
				}
				time.Sleep(timeToRestore)

				bed.FlushRedis()
				time.Sleep(timeToRestore)

				// The nodes have not restored the usage that was refunded.
				bed.addCount("admitted afterwards", bed.send(30, "/quota", "ann", nodeA, nodeB), exactly(20))
			},
		},
		{
			name: "FLUSHALL while all permits are in use",
			load: "4 open streams",
			config: `
routes:
  - path: "/permits"
    upstream: "${UPSTREAM}"
    rate_limit: [{name: permits, key_by: "header:X-Caller", concurrency: 4}]
`,
			isQuick: true,
			run: func(bed *testbed) {
				end, _ := bed.stream()
				defer close(end)
				bed.addCount("admitted before", bed.holdStreams(5, "/permits", "ann", nodeA), exactly(4))

				// The node that holds the permits knows them without Redis.
				bed.FlushRedis()
				admitted := bed.holdStreams(4, "/permits", "ann", nodeA)
				bed.addCount("admitted at once by the same node", admitted, exactly(0))

				// Another node knows them once they are restored.
				bed.holdStreams(4, "/permits", "bob", nodeA)
				bed.FlushRedis()
				time.Sleep(1500 * time.Millisecond)
				admitted = bed.holdStreams(4, "/permits", "bob", nodeB)
				bed.addCount("admitted by another node after 1.5 s", admitted, exactly(0))
			},
		},
	}
}
