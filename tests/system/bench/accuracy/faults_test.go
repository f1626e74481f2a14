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

// limitRoute returns a route whose limit has the same name as its path.
func limitRoute(name, limit string) string {
	return fmt.Sprintf(`path: "/%s", rate_limit: [{name: %[1]s, key_by: "header:X-Caller", %s}]`, name, limit)
}

// send sends requests one after the other, to each of the nodes in turn, and returns how many were admitted.
func (p *products) send(requests int, path, caller string, nodes ...int) (admitted int) {
	for i := range requests {
		if p.get(nodes[i%len(nodes)], path, caller, "X-Short", "1") == http.StatusOK {
			admitted++
		}
	}
	return admitted
}

// holdStreams opens requests that do not end before the experiment, and returns how many were admitted.
func (p *products) holdStreams(requests int, path, caller string, node int) (admitted int) {
	for range requests {
		if resp := p.open(node, path, caller); resp != nil {
			p.TB.Cleanup(func() { _ = resp.Body.Close() })
			if resp.StatusCode == http.StatusOK {
				admitted++
			}
		}
	}
	return admitted
}

func (p *products) count(name string, value, least, most int) {
	p.addRow(name, float64(value), float64(least), float64(most), "%d", value)
}

// rejection adds a row for the next response of the first node: it must have the code, and Retry-After within the
// bounds.
func (p *products) rejection(path, caller, code string, least, most float64) {
	resp := p.open(0, path, caller)
	if resp == nil {
		p.TB.Fatal("the node does not respond")
	}
	defer resp.Body.Close()
	var problem struct{ Code string }
	_ = json.NewDecoder(resp.Body).Decode(&problem) // an admitted request has none
	seconds, _ := strconv.Atoi(resp.Header.Get("Retry-After"))
	value := float64(seconds)
	if problem.Code != code {
		value = -1
	}
	p.addRow("then `"+code+"` with Retry-After, s", value, least, most, "%d, %s", seconds, problem.Code)
}

// loseRedis kills Redis, and returns when all nodes have noticed it.
func (p *products) loseRedis(path string) {
	p.Redis.Stop()
	p.send(10*size, path, "somebody else", 0, 1, 2)
	waitForLocalLimits(p.Cluster)
}

// outageProducts measure what callers get while no node reaches Redis.
func outageProducts() []product {
	const quota, allowance = 600, 600 * 5 / 100
	monthly := limitRoute("quota", "quota: 600, per: month, strict: false")
	return []product{
		{
			name:   "a used-up quota, a rolling restart, then Redis is killed",
			load:   "600 per month",
			routes: []string{monthly},
			run: func(p *products) {
				p.count("admitted before", p.send(quota+30, "/quota", "ann", 0), quota, quota)
				for i := range size {
					p.RestartNode(i)
				}
				harness.WaitForMembers(p.TB, p.Nodes)
				p.loseRedis("/quota")
				p.count("admitted without Redis", p.send(quota, "/quota", "ann", 0, 1, 2), size, allowance)
				p.rejection("/quota", "ann", "quota-unavailable", 5, 5)
			},
		},
		{
			name:    "quotas while Redis is killed",
			load:    "600 per month",
			isQuick: true,
			routes:  []string{monthly, limitRoute("closed", "quota: 600, per: month, on_redis_down: closed")},
			run: func(p *products) {
				p.send(quota+30, "/quota", "used up", 0)
				p.send(quota/2, "/quota", "known", 0, 1, 2)
				p.loseRedis("/quota")
				p.count("admitted of a caller with 300 left", p.send(quota, "/quota", "known", 0, 1, 2), allowance-size, allowance)
				p.rejection("/quota", "known", "quota-unavailable", 5, 5)
				p.count("admitted of a quota that the node knows to be used up", p.send(30, "/quota", "used up", 0), 0, 0)
				p.rejection("/quota", "used up", "quota-exceeded", 1, inf)
				p.count("admitted of a new caller", p.send(quota, "/quota", "new", 0, 1, 2), allowance-size, allowance)
				p.count("admitted with `on_redis_down: closed`", p.send(30, "/closed", "new", 0, 1, 2), 0, 0)
				p.rejection("/closed", "new", "quota-unavailable", 5, 5)
			},
		},
		{
			name:   "a quota is used up on another node, then Redis is killed twice",
			load:   "600 per month",
			routes: []string{monthly},
			run: func(p *products) {
				used := p.send(2, "/quota", "ann", 0, 1) + p.send(quota, "/quota", "ann", 2)
				if err := p.Redis.Client.Save(p.TB.Context()).Err(); err != nil {
					p.TB.Fatal(err)
				}
				p.loseRedis("/quota")
				used += p.send(quota, "/quota", "ann", 0, 1, 2)
				p.count("admitted beyond the quota", used-quota, 0, allowance)
				p.Redis.Start()
				p.WaitForRedis()
				p.loseRedis("/quota")
				p.count("admitted in the second outage", p.send(quota, "/quota", "ann", 0, 1, 2), 0, 0)
			},
		},
		{
			name: "callers stay with one node for 45 s, then Redis is killed",
			load: "4/s, or with pauses of 4 to 42 s",
			run:  stickyCallers,
			routes: []string{
				monthly,
				limitRoute("rate", "rate: 600, per: minute, strict: false"),
				limitRoute("six", "rate: 6, per: minute"),
				limitRoute("hourly", "rate: 60, per: hour"),
				limitRoute("permits", "concurrency: 6"),
			},
		},
	}
}

func stickyCallers(p *products) {
	end, _ := p.stream()
	defer close(end)
	for i, start := 0, time.Now(); i < 4*45; i++ {
		time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / 4)))
		p.send(1, "/rate", "steady", 0)
		p.send(1, "/permits", "steady", 0)
		p.send(1, "/quota", "steady", 0)
		if i%16 == 0 {
			p.send(1, "/rate", "slow", 0)
		}
		if i%(4*11) == 0 {
			p.send(1, "/six", "slow", 0)
		}
		if i%(4*21) == 0 {
			p.send(10, "/rate", "batches", 0)
			p.send(1, "/hourly", "round robin", i/(4*21))
		}
		if i%(4*42) == 0 {
			p.send(1, "/hourly", "slow", 0)
		}
	}
	p.loseRedis("/rate")
	p.upstream.Handle(func(http.ResponseWriter, *http.Request) {})
	for _, caller := range []string{"steady", "slow", "batches"} {
		start := time.Now()
		ratio := float64(p.send(900, "/rate", caller, 0)) / (600 + 10*time.Since(start).Seconds())
		p.addRow("600 per minute, "+caller+": admitted / (B + R·t)", ratio, .95, 1.01, "%.4f", ratio)
	}
	p.count("6 per minute, a request every 11 s: admitted", p.send(12, "/six", "slow", 0), 4, 6)
	p.count("60 per hour, a request every 42 s: admitted", p.send(90, "/hourly", "slow", 0), 55, 60)
	// A node does not know what the others have admitted since its last call.
	p.count("60 per hour, round robin: admitted by all nodes", p.send(180, "/hourly", "round robin", 0, 1, 2), 50, 63)
	p.count("quota of 600: admitted, a third of 5 % less what was unreported", p.send(60, "/quota", "steady", 0), 8, 10)
	endOfHeld, _ := p.stream()
	defer close(endOfHeld)
	p.count("concurrency of 6: admitted", p.holdStreams(6, "/permits", "steady", 0), 2, 2)
}

// timeToRestore is how long nodes may need to notice an empty Redis, which they probe each second, and to restore it.
const timeToRestore = 3 * time.Second

// dataLossProducts measure what survives when Redis loses data.
func dataLossProducts() []product {
	small := limitRoute("quota", "quota: 20, per: month")
	return []product{
		{
			name:    "each master of a Redis Cluster loses its data in turn",
			load:    "30 used-up quotas of 20",
			routes:  []string{small},
			masters: 3,
			run: func(p *products) {
				for i, master := range p.masters {
					each := func(requests, node int) (admitted int) {
						for caller := range 30 {
							admitted += p.send(requests, "/quota", fmt.Sprint(i, "-", caller), node)
						}
						return admitted
					}
					each(20, 0)
					if master.Client.DBSize(p.TB.Context()).Val() < 3 || master.Client.FlushAll(p.TB.Context()).Err() != nil {
						p.TB.Fatal("the master has no buckets to lose")
					}
					time.Sleep(timeToRestore)
					p.count(fmt.Sprintf("admitted by another node, master %d", i+1), each(5, 1), 0, 0)
				}
			},
		},
		{
			name:    "an operator refunds a quota, then FLUSHALL",
			load:    "20 per month",
			routes:  []string{small},
			isQuick: true,
			run: func(p *products) {
				p.send(30, "/quota", "ann", 0, 1)
				if resp := p.Nodes[2].AdminRequest("POST", "/limits/quota?key=ann", `{"return": 20}`); resp.Status != http.StatusOK {
					p.TB.Fatalf("cannot refund: %s", resp.Body)
				}
				time.Sleep(timeToRestore)
				p.FlushRedis()
				time.Sleep(timeToRestore)
				p.count("admitted afterwards", p.send(30, "/quota", "ann", 0, 1), 20, 20)
			},
		},
		{
			name:    "FLUSHALL while all permits are in use",
			load:    "4 open streams",
			isQuick: true,
			routes:  []string{limitRoute("permits", "concurrency: 4")},
			run: func(p *products) {
				end, _ := p.stream()
				defer close(end)
				p.count("admitted before", p.holdStreams(5, "/permits", "ann", 0), 4, 4)
				p.FlushRedis()
				p.count("admitted at once by the same node", p.holdStreams(4, "/permits", "ann", 0), 0, 0)
				p.holdStreams(4, "/permits", "bob", 0)
				p.FlushRedis()
				time.Sleep(1500 * time.Millisecond)
				p.count("admitted by another node after 1.5 s", p.holdStreams(4, "/permits", "bob", 1), 0, 0)
			},
		},
	}
}
