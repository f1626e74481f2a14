package accuracy

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

// experiment measures the limits of paid APIs: quotas, concurrency, actual costs and plans. The
// requests are counted at the upstream, or by their statuses.
type experiment struct {
	name      string
	load      string   // in words
	config    string   // routes and plans, as in the file
	relays    bool     // nodes reach Redis through relays, which can inject faults
	masters   int      // of a Redis Cluster; 0: a single Redis
	sentinels bool     // Redis has a replica, and nodes find the master through sentinels
	redisArgs []string // further arguments of each redis-server
	isQuick   bool     // also runs with -short
	run       func(*testbed)
}

// experiments returns all experiments, in the order of the table.
func experiments() []experiment {
	return slices.Concat(quotaExperiments(), costExperiments(), parallelExperiments(), waitingExperiments(),
		outageExperiments(), dataLossExperiments(), billExperiments(), provenExperiments())
}

// The indexes of the three nodes.
const (
	nodeA = iota
	nodeB
	nodeC
)

var allNodes = []int{nodeA, nodeB, nodeC}

// testbed is the cluster of one experiment, and its metrics.
type testbed struct {
	*benchenv.Cluster

	addrs    []string // of the nodes
	upstream *harness.Upstream
	masters  []*harness.Redis // of a Redis Cluster, beginning with Redis; none: a single Redis

	experiment experiment
	timers     func() float64
	rows       []row
}

// runExperiment starts a cluster, runs an experiment on it, and returns its rows of the table.
func runExperiment(tb testing.TB, e experiment) []row {
	tb.Helper()
	c := benchenv.NewCluster(tb, 1)
	bed := &testbed{Cluster: c, upstream: c.Upstreams[0], experiment: e}

	config := harness.Config{Token: "a-token-for-the-admin-port", Upstream: bed.upstream.URL, Sections: e.config}
	if e.masters > 0 {
		c.Redis.Stop()
		bed.masters = harness.StartRedisCluster(tb, e.masters, e.redisArgs...)
		c.Redis = bed.masters[0]
		config.RedisMore = "mode: cluster"
	} else if len(e.redisArgs) > 0 {
		c.Redis.Stop()
		c.Redis = harness.StartRedisServer(tb, testutil.Ports(tb, 1)[0], e.redisArgs...)
	}
	if e.sentinels {
		config.Redis = c.Redis.StartSentinels()[0]
		config.RedisMore = "mode: sentinel, master_name: main"
	}

	startNodes(c, config, e.relays)
	c.WaitForRedis()
	bed.addrs = c.Addrs()

	bed.timers = watchTimers()
	e.run(bed)
	if late := bed.timers(); late > maxLateTimers {
		for i := range bed.rows {
			if bed.rows[i].verdict == missed {
				bed.rows[i].verdict = invalid
			}
		}
	}
	return bed.rows
}

// addRow adds a metric to the table, and judges its value. The format and its arguments say how the value is shown.
func (bed *testbed) addRow(metric string, value float64, want interval, format string, args ...any) {
	verdict := missed
	if want.contains(value) {
		verdict = holds
	}
	bed.rows = append(bed.rows, row{
		scenario: bed.experiment.name,
		load:     bed.experiment.load,
		metric:   metric,
		bounds:   want.String(),
		observed: fmt.Sprintf(format, args...),
		verdict:  verdict,
	})
}

// addCount is like addRow, for a whole number.
func (bed *testbed) addCount(metric string, count int, want interval) {
	bed.addRow(metric, float64(count), want, "%d", count)
}

// get sends a request to a node for a caller and returns its status, or 0 after an error. The index of the node wraps
// around, so that a loop counter uses the nodes in turn.
func (bed *testbed) get(node int, path, caller string, headers ...string) int {
	headers = append([]string{"X-Caller", caller}, headers...)
	url := "http://" + bed.addrs[node%size] + path
	resp, _ := experimentClient.Send(context.Background(), http.MethodGet, url, "", headers...)
	return resp.Status
}

// open is like get, but the response continues until its body is closed. It returns nil after an error.
func (bed *testbed) open(node int, path, caller string) *http.Response {
	url := "http://" + bed.addrs[node%size] + path
	resp, _ := experimentClient.Open(context.Background(), http.MethodGet, url, "", "X-Caller", caller)
	return resp
}

var experimentClient = &harness.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 256}, Timeout: 5 * time.Minute}

// offer sends requests for /quota at a steady rate to some of the nodes, and returns how many were admitted.
func (bed *testbed) offer(perSecond int, duration time.Duration, caller string, nodes ...int) int {
	var urls []string
	for _, node := range nodes {
		urls = append(urls, "http://"+bed.addrs[node]+"/quota")
	}
	load := harness.Load{
		URLs:        urls,
		Rate:        perSecond,
		Count:       int(float64(perSecond) * duration.Seconds()),
		MaxInFlight: 64 * size,
	}
	load.Prepare = func(_ int, req *http.Request) {
		req.Header.Set("X-Caller", caller)
		req.Header.Set("X-Short", "1")
	}
	return load.Run(context.Background()).Count(http.StatusOK)
}

// respondWithCost lets the upstream respond with the cost that the request names in X-Cost.
func (bed *testbed) respondWithCost() {
	bed.upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(20 * time.Millisecond)
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"text": "hello", "usage": {"total_tokens": %s}}`, r.Header.Get("X-Cost"))
	})
}

// stream lets the upstream send events. Each value in end ends one stream, and closing it ends all. most is the largest
// number of requests at the same time. The stream of a request with the header X-Short ends by itself after 10 ms.
func (bed *testbed) stream() (end chan struct{}, most *atomic.Int64) {
	end = make(chan struct{})
	var current atomic.Int64
	most = new(atomic.Int64)
	bed.upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		n := current.Add(1)
		defer current.Add(-1)
		for old := most.Load(); n > old && !most.CompareAndSwap(old, n); old = most.Load() {
		}
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, "data: 1\n\n")
		_ = http.NewResponseController(w).Flush()
		if r.Header.Get("X-Short") != "" {
			time.Sleep(10 * time.Millisecond)
			return
		}
		select {
		case <-end:
		case <-r.Context().Done():
		}
	})
	return end, most
}

const (
	quotaSize = 10_000 // requests in a month
	quotaLoad = 1500   // requests per second
)

// quotaExperiments measure how exact a quota stays when Redis loses its counters, a node is cut off or a plan changes.
func quotaExperiments() []experiment {
	const monthlyQuota = `
routes:
  - path: "/quota"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", quota: 10000, per: month, strict: false}]
`
	lossOf := func(name string, lose func(*testbed)) experiment {
		return experiment{
			name:   "quota, " + name,
			load:   "10,000 per month, 1500/s",
			config: monthlyQuota,
			run:    func(bed *testbed) { quotaAfterLoss(bed, lose) },
		}
	}
	return []experiment{
		lossOf("FLUSHALL", func(bed *testbed) { bed.FlushRedis() }),
		lossOf("Redis restarts from an old copy", func(bed *testbed) {
			bed.Redis.Stop()
			bed.Redis.Start()
		}),
		lossOf("Redis restarts without data", func(bed *testbed) {
			if err := bed.Redis.Client.FlushAll(context.Background()).Err(); err != nil {
				bed.TB.Fatal(err)
			}
			if err := bed.Redis.Client.Save(context.Background()).Err(); err != nil {
				bed.TB.Fatal(err)
			}
			bed.Redis.Stop()
			bed.Redis.Start()
		}),
		{
			name:   "quota, one node cut off from Redis",
			load:   "10,000 per month, 1500/s",
			config: monthlyQuota,
			relays: true,
			run: func(bed *testbed) {
				before := bed.offer(quotaLoad, 3*time.Second, "ann", allNodes...)
				left := quotaSize - before

				bed.RedisRelays[nodeC].SetFault(harness.Hang, 1)
				after := bed.offer(quotaLoad, 7*time.Second, "ann", allNodes...)

				// Without Redis, the node may admit its third of what was left, which the others do not know. Its last
				// reply can be old by the 1/64 of write-behind.
				most := 1 + (1+1.0/64)/size
				ratio := float64(after) / float64(left)
				bed.addRow("admitted / what was left", ratio, within(.97, most), "%d of %d", after, left)
			},
		},
		{
			name: "upgrade with a used quota",
			load: "30 a day, then 100 a day",
			config: `
plans:
  default: [{quota: 30, per: day}]
  pro: [{quota: 100, per: day}]
routes:
  - path: "/a"
    upstream: "${UPSTREAM}"
    auth_required: true
`,
			isQuick: true,
			run: func(bed *testbed) {
				useUpQuota := func(plan string) (passed int) {
					token := harness.SignToken(bed.TB, "HS256", harness.Secret, map[string]any{
						"iss":  "api-gateway",
						"sub":  "ann",
						"exp":  time.Now().Add(time.Hour).Unix(),
						"plan": plan,
					})
					for i := range 150 {
						if bed.get(i, "/a", "", "Authorization", "Bearer "+token) == http.StatusOK {
							passed++
						}
					}
					return passed
				}

				before := useUpQuota("")
				after := useUpQuota("pro")

				bed.addCount("admitted before", before, exactly(30))
				bed.addCount("admitted after", after, exactly(100-30))
			},
		},
	}
}

// quotaAfterLoss lets Redis lose the counters of two callers who send more than their quota. The nodes must restore
// the counters, so that neither caller gets a second quota.
func quotaAfterLoss(bed *testbed, lose func(*testbed)) {
	// Ann uses all nodes. Redis saves a copy after her first second, which is outdated when it loses its data.
	passed := bed.offer(quotaLoad, time.Second, "ann", allNodes...)
	if err := bed.Redis.Client.Save(context.Background()).Err(); err != nil {
		bed.TB.Fatal(err)
	}
	passed += bed.offer(quotaLoad, 2*time.Second, "ann", allNodes...)

	var losing sync.WaitGroup
	losing.Go(func() {
		time.Sleep(300 * time.Millisecond)
		lose(bed)
	})
	passed += bed.offer(quotaLoad, 6*time.Second, "ann", allNodes...)
	losing.Wait()

	bed.WaitForRedis() // until then, nodes admit only a little
	passed += bed.offer(quotaLoad, 4*time.Second, "ann", allNodes...)
	bed.addRow("admitted / quota", float64(passed)/quotaSize, within(.97, 1.01), "%d", passed)

	// Bob uses one node before the loss, and another one after it. He may gain two seconds of his load.
	passed = bed.offer(quotaLoad, 3*time.Second, "bob", nodeA)
	time.Sleep(1100 * time.Millisecond) // at most a second until the nodes notice the loss
	lose(bed)
	passed += bed.offer(quotaLoad, 6*time.Second, "bob", nodeB)

	most := 1 + 2*float64(quotaLoad)/quotaSize
	bed.addRow("the same, and the caller moves to another node",
		float64(passed)/quotaSize, within(.97, most), "%d", passed)
}

// costExperiments measure limits that charge an estimate first, and the actual cost when the upstream has responded.
func costExperiments() []experiment {
	const budget = 40_000
	const monthlyBudget = `
routes:
  - path: "/a"
    upstream: "${UPSTREAM}"
    rate_limit:
      - {key_by: "header:X-Caller", quota: 40000, per: month, cost: 700, cost_from: "json:usage.total_tokens"}
`
	// spend uses three quarters of a budget, then sends 50 requests at once. It returns the tokens of all admitted
	// requests.
	spend := func(bed *testbed, caller string, cost func() int) int {
		request := func(node, tokens int) int {
			if bed.get(node, "/a", caller, "X-Cost", strconv.Itoa(tokens)) == http.StatusOK {
				return tokens
			}
			return 0
		}

		used := 0
		for i := 0; used < budget*3/4-700; i++ {
			used += request(i, cost())
		}
		time.Sleep(50 * time.Millisecond) // the last cost is known everywhere

		var atOnce atomic.Int64
		var all sync.WaitGroup
		for i := range 50 {
			tokens := cost()
			all.Go(func() { atOnce.Add(int64(request(i, tokens))) })
		}
		all.Wait()
		return used + int(atOnce.Load())
	}
	return []experiment{
		{
			name:    "50 requests at once, equal costs",
			load:    "budget of 40,000 tokens, 700 each",
			config:  monthlyBudget,
			isQuick: true,
			run: func(bed *testbed) {
				bed.respondWithCost()

				used := spend(bed, "ann", func() int { return 700 })

				bed.addRow("used / budget", float64(used)/budget, within(.9, 1), "%d", used)
			},
		},
		{
			name:   "50 requests at once, different costs",
			load:   "budget of 40,000 tokens, 700 each, σ 0.5",
			config: monthlyBudget,
			run: func(bed *testbed) {
				bed.respondWithCost()
				// The costs are log-normal with σ = 0.5. Subtracting σ²/2 keeps their mean at 700.
				random := rand.New(rand.NewPCG(1, 2))
				cost := func() int { return int(700 * math.Exp(.5*random.NormFloat64()-.125)) }

				const runs = 20
				var sum, worst float64
				for i := range runs {
					used := spend(bed, fmt.Sprint("team", i), cost)
					over := float64(used)/budget - 1
					sum += over
					worst = max(worst, over)
				}

				bed.addRow("beyond the budget, mean of 20 runs", sum/runs, atMost(.05), "%.4f", sum/runs)
				bed.addRow("the same, worst run", worst, atMost(.25), "%.4f", worst)
			},
		},
		{
			name: "tokens per minute",
			load: "60,000 per minute, 50 each, 3 times as many",
			config: `
routes:
  - path: "/quota"
    upstream: "${UPSTREAM}"
    rate_limit:
      - key_by: "header:X-Caller"
        rate: 60000
        per: minute
        burst: 2000
        cost: 50
        cost_from: "json:usage.total_tokens"
`,
			run: func(bed *testbed) {
				var used atomic.Int64
				bed.upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
					tokens := 25 + rand.IntN(51) // 50 on average
					used.Add(int64(tokens))
					w.Header().Set("Content-Type", "application/json")
					fmt.Fprintf(w, `{"usage": {"total_tokens": %d}}`, tokens)
				})

				start := time.Now()
				bed.offer(60, 15*time.Second, "ann", allNodes...) // 3,000 tokens a second

				allowed := 2000 + 1000*time.Since(start).Seconds() // the burst, and 60,000 a minute
				ratio := float64(used.Load()) / allowed
				bed.addRow("used / (B + R·T)", ratio, within(.9, 1.01), "%.4f", ratio)
			},
		},
	}
}

// parallelExperiments measure concurrency limits, whose permits all nodes share.
func parallelExperiments() []experiment {
	const fourPermits = `
routes:
  - path: "/a"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", concurrency: 4}]
`
	// mostAtOnce lets 12 clients send for 3 s, and returns the most requests that the upstream had at the same time.
	mostAtOnce := func(bed *testbed) int {
		end, most := bed.stream()
		defer close(end)
		var all sync.WaitGroup
		for i := range 12 {
			all.Go(func() {
				for start := time.Now(); time.Since(start) < 3*time.Second; {
					if bed.get(i, "/a", "ann", "X-Short", "1") != http.StatusOK {
						time.Sleep(time.Millisecond)
					}
				}
			})
		}
		all.Wait()
		return int(most.Load())
	}
	// hold opens a request that does not end on each of these nodes, and returns those that were admitted.
	hold := func(bed *testbed, nodes ...int) (open []*http.Response) {
		for _, node := range nodes {
			if resp := bed.open(node, "/a", "ann"); resp != nil && resp.StatusCode == http.StatusOK {
				open = append(open, resp)
			}
		}
		return open
	}
	return []experiment{
		{
			name:    "4 parallel requests",
			load:    "12 clients that send all the time",
			config:  fourPermits,
			isQuick: true,
			run: func(bed *testbed) {
				bed.addCount("most at once at the upstream", mostAtOnce(bed), exactly(4))

				bed.Redis.Stop()
				waitForLocalLimits(bed.Cluster)
				bed.addCount("the same without Redis", mostAtOnce(bed), within(3, 4))
			},
		},
		{
			name: "one request after the other, limit 1",
			load: "1,000, each to the next node",
			config: `
routes:
  - path: "/a"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", concurrency: 1}]
`,
			isQuick: true,
			run: func(bed *testbed) {
				rejected := 0
				for i := range 1000 {
					if bed.get(i, "/a", "ann") != http.StatusOK {
						rejected++
					}
				}
				bed.addCount("rejected", rejected, exactly(0))
			},
		},
		{
			name:   "a node is killed",
			load:   "with 4 open streams",
			config: fourPermits,
			run: func(bed *testbed) {
				end, _ := bed.stream()
				defer close(end)
				if open := hold(bed, nodeC, nodeC, nodeC, nodeC); len(open) != 4 {
					bed.TB.Fatalf("only %d streams are open", len(open))
				}

				bed.Nodes[nodeC].Kill()
				start := time.Now()
				var open []*http.Response
				for len(open) < 4 && time.Since(start) < time.Minute {
					open = append(open, hold(bed, nodeA)...)
					time.Sleep(10 * time.Millisecond)
				}

				took := time.Since(start).Seconds()
				// The permits of a killed node expire after 15 s.
				bed.addRow("all 4 permits are free after, s", took, within(0, 16), "%.1f", took)
				for _, resp := range open {
					_ = resp.Body.Close()
				}
			},
		},
		{
			name:   "a stream ends",
			load:   "limit 4, on another node",
			config: fourPermits,
			run: func(bed *testbed) {
				end, _ := bed.stream()
				defer close(end)
				if open := hold(bed, nodeA, nodeA, nodeA, nodeA); len(open) != 4 {
					bed.TB.Fatalf("only %d streams are open", len(open))
				}

				// One stream ends, and another node tries until it gets the permit.
				var worst time.Duration
				for range 20 {
					end <- struct{}{}
					start := time.Now()
					for len(hold(bed, nodeB)) == 0 {
					}
					worst = max(worst, time.Since(start))
				}

				bed.addCount("its permit is free after, ms, worst of 20", int(worst.Milliseconds()), within(0, 50))
			},
		},
		{
			name: "requests beyond 4 parallel ones",
			load: "600/s",
			config: `
routes:
  - path: "/a"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", concurrency: 4}]
  - path: "/quota"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", concurrency: 4}]
`,
			run: func(bed *testbed) {
				end, _ := bed.stream()
				defer close(end)
				for range 4 {
					if resp := bed.open(nodeA, "/quota", "ann"); resp == nil || resp.StatusCode != http.StatusOK {
						bed.TB.Fatal("a stream cannot be opened")
					}
				}

				before := bed.Redis.Scripts()
				passed := bed.offer(600, 5*time.Second, "ann", allNodes...)
				perRequest := float64(bed.Redis.Scripts()-before) / (600 * 5)

				bed.addCount("admitted", passed, exactly(0))
				bed.addRow("scripts per request", perRequest, within(0, .6), "%.2f", perRequest)
			},
		},
	}
}

// provenExperiments are exact: tests prove them, and the table only repeats their results.
func provenExperiments() []experiment {
	proven := func(name, dir, test string) experiment {
		command := "go test -run " + test + " ./" + dir
		if inModule, ok := strings.CutPrefix(dir, "tests/system/"); ok {
			command = "go test -C tests/system -run " + test + " ./" + inModule
		}
		return experiment{
			name: name,
			load: "`" + command + "`",
			run: func(bed *testbed) {
				cmd := exec.Command("go", "test", "-count=1", "-v", "-run", "^"+test+"$")
				cmd.Dir = harness.Path(dir)
				out, err := cmd.CombinedOutput()
				passed := strings.Count(string(out), "\n--- PASS: Test") // without subtests, which are indented
				if err != nil {
					bed.TB.Logf("%s", out)
					passed = 0
				}
				bed.addCount("passed tests", passed, atLeast(1))
			},
		}
	}
	return []experiment{
		proven("days with 23 and 25 hours, last second of a month", "limiter/quota", "TestQuotaBeginsAgainAtMidnight"),
		proven("a master that is cut off stops writing, its successor writes",
			"tests/system/release/machines", "TestCutOffMasterStopsWriting"),
		proven("the script and the nodes compute the same", "limiter", "TestDecisionsMatchReference"),
		proven("the same for quotas", "limiter/quota", "TestQuotaMatchesReference"),
	}
}
