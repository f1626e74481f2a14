package accuracy

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"os/exec"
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

// product is an experiment with the limits of paid APIs: quotas, concurrency, actual costs and plans. The
// requests are counted at the upstream, or by their statuses.
type product struct {
	name      string
	load      string // in words
	routes    []string
	plans     string
	relays    bool     // nodes reach Redis through relays, which can inject faults
	masters   int      // of a Redis Cluster; 0: a single Redis
	sentinels bool     // Redis has a replica, and nodes find the master through sentinels
	redisArgs []string // further arguments of each redis-server
	isQuick   bool     // also runs with -short
	run       func(*products)
}

// products are the nodes of one experiment, and its metrics.
type products struct {
	*benchenv.Cluster

	addrs    []string // of the nodes
	upstream *harness.Upstream
	masters  []*harness.Redis // of a Redis Cluster, beginning with Redis; none: a single Redis

	product product
	timers  func() float64
	rows    []row
}

func measureProduct(tb testing.TB, e product) []row {
	tb.Helper()
	c := benchenv.NewCluster(tb, 1)
	p := &products{Cluster: c, upstream: c.Upstreams[0], product: e}

	config := harness.Config{More: e.plans, Token: "a-token-for-the-admin-port"}
	for _, route := range e.routes {
		config.Routes = append(config.Routes, fmt.Sprintf("upstream: %q, %s", p.upstream.URL, route))
	}
	if e.masters > 0 {
		c.Redis.Stop()
		p.masters = harness.StartRedisCluster(tb, e.masters, e.redisArgs...)
		c.Redis = p.masters[0]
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
	p.addrs = c.Addrs()

	p.timers = watchTimers()
	e.run(p)
	if late := p.timers(); late > maxLateTimers {
		for i := range p.rows {
			if p.rows[i].verdict == missed {
				p.rows[i].verdict = invalid
			}
		}
	}
	return p.rows
}

// addRow adds a row to the table.
func (p *products) addRow(name string, value, least, most float64, format string, args ...any) {
	b := bound{metric: name, least: least, most: most}
	verdict := holds
	if math.IsNaN(value) || value < least || value > most {
		verdict = missed
	}
	p.rows = append(p.rows, row{p.product.name, p.product.load, "", name, b.String(), fmt.Sprintf(format, args...), verdict})
}

// get sends a request to a node for a caller and returns its status, or 0.
func (p *products) get(node int, path, caller string, headers ...string) int {
	headers = append([]string{"X-Caller", caller}, headers...)
	resp, _ := productClient.Send(context.Background(), http.MethodGet, "http://"+p.addrs[node%size]+path, "", headers...)
	return resp.Status
}

// open is like get, but the response continues until its body is closed.
func (p *products) open(node int, path, caller string) *http.Response {
	url := "http://" + p.addrs[node%size] + path
	resp, _ := productClient.Open(context.Background(), http.MethodGet, url, "", "X-Caller", caller) // nil after an error
	return resp
}

var productClient = &harness.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 256}, Timeout: 5 * time.Minute}

// offer sends requests at a steady rate to some of the nodes, and returns how many were admitted.
func (p *products) offer(perSecond int, duration time.Duration, caller string, nodes ...int) int {
	var urls []string
	for _, node := range nodes {
		urls = append(urls, "http://"+p.addrs[node]+"/quota")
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

// respondWithCost lets the upstream respond with the cost that the request names.
func (p *products) respondWithCost() {
	p.upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(20 * time.Millisecond)
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"text": "hello", "usage": {"total_tokens": %s}}`, r.Header.Get("X-Cost"))
	})
}

// stream lets the upstream send events. Each value in end ends one stream, and closing it ends all. most is the largest
// number of requests at the same time.
func (p *products) stream() (end chan struct{}, most *atomic.Int64) {
	end = make(chan struct{})
	var current atomic.Int64
	most = new(atomic.Int64)
	p.upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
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

const quotaSize, quotaLoad = 10_000, 1500

func quotaProducts() []product {
	const route = `path: "/quota", rate_limit: [{key_by: "header:X-Caller", quota: 10000, per: month, strict: false}]`
	lossOf := func(name string, lose func(*products)) product {
		return product{
			name:   "quota, " + name,
			load:   "10,000 per month, 1500/s",
			routes: []string{route},
			run: func(p *products) {
				passed := p.offer(quotaLoad, time.Second, "ann", 0, 1, 2)
				if err := p.Redis.Client.Save(context.Background()).Err(); err != nil { // an old copy
					p.TB.Fatal(err)
				}
				passed += p.offer(quotaLoad, 2*time.Second, "ann", 0, 1, 2)
				var losing sync.WaitGroup
				losing.Go(func() { time.Sleep(300 * time.Millisecond); lose(p) })
				passed += p.offer(quotaLoad, 6*time.Second, "ann", 0, 1, 2)
				losing.Wait()
				p.WaitForRedis() // until then, nodes admit only a little
				passed += p.offer(quotaLoad, 4*time.Second, "ann", 0, 1, 2)
				p.addRow("admitted / quota", float64(passed)/quotaSize, .97, 1.01, "%d", passed)

				passed = p.offer(quotaLoad, 3*time.Second, "bob", 0)
				time.Sleep(1100 * time.Millisecond) // at most a second until the nodes notice the loss
				lose(p)
				passed += p.offer(quotaLoad, 6*time.Second, "bob", 1)
				p.addRow("the same, and the caller moves to another node", float64(passed)/quotaSize, .97, 1+2*float64(quotaLoad)/quotaSize, "%d", passed)
			},
		}
	}
	return []product{
		lossOf("FLUSHALL", func(p *products) { p.FlushRedis() }),
		lossOf("Redis restarts from an old copy", func(p *products) { p.Redis.Stop(); p.Redis.Start() }),
		lossOf("Redis restarts without data", func(p *products) {
			if err := p.Redis.Client.FlushAll(context.Background()).Err(); err != nil {
				p.TB.Fatal(err)
			}
			if err := p.Redis.Client.Save(context.Background()).Err(); err != nil {
				p.TB.Fatal(err)
			}
			p.Redis.Stop()
			p.Redis.Start()
		}),
		{
			name:   "quota, one node cut off from Redis",
			load:   "10,000 per month, 1500/s",
			routes: []string{route},
			relays: true,
			run: func(p *products) {
				before := p.offer(quotaLoad, 3*time.Second, "ann", 0, 1, 2)
				p.RedisRelays[size-1].SetFault(harness.Hang, 1)
				left := quotaSize - before
				after := p.offer(quotaLoad, 7*time.Second, "ann", 0, 1, 2)
				most := 1 + (quotaSize*.05/size+1)/float64(left)
				p.addRow("admitted / what was left", float64(after)/float64(left), .97, most, "%d of %d", after, left)
			},
		},
		{
			name:    "upgrade with a used quota",
			load:    "30 a day, then 100 a day",
			routes:  []string{`path: "/a", auth_required: true`},
			isQuick: true,
			plans:   "plans: {default: [{quota: 30, per: day}], pro: [{quota: 100, per: day}]}",
			run: func(p *products) {
				count := func(plan string) (passed int) {
					token := harness.SignToken(p.TB, "HS256", harness.Secret, map[string]any{
						"iss":  "api-gateway",
						"sub":  "ann",
						"exp":  time.Now().Add(time.Hour).Unix(),
						"plan": plan,
					})
					for i := range 150 {
						if p.get(i, "/a", "", "Authorization", "Bearer "+token) == http.StatusOK {
							passed++
						}
					}
					return passed
				}
				before := count("")
				after := count("pro")
				p.addRow("admitted before", float64(before), 30, 30, "%d", before)
				p.addRow("admitted after", float64(after), 70, 70, "%d", after)
			},
		},
	}
}

func costProducts() []product {
	const budget = 40_000
	route := fmt.Sprintf(`path: "/a", rate_limit: [{key_by: "header:X-Caller", quota: %d, per: month, cost: 700, cost_from: "json:usage.total_tokens"}]`, budget)
	// spend uses three quarters of a budget, then sends 50 requests at once. It returns the tokens of all admitted
	// requests.
	spend := func(p *products, caller string, cost func() int) int {
		used := 0
		request := func(node, tokens int) int {
			if p.get(node, "/a", caller, "X-Cost", strconv.Itoa(tokens)) == http.StatusOK {
				return tokens
			}
			return 0
		}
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
	return []product{
		{
			name:    "50 requests at once, equal costs",
			load:    "budget of 40,000 tokens, 700 each",
			routes:  []string{route},
			isQuick: true,
			run: func(p *products) {
				p.respondWithCost()
				used := spend(p, "ann", func() int { return 700 })
				p.addRow("used / budget", float64(used)/budget, .9, 1, "%d", used)
			},
		},
		{
			name:   "50 requests at once, different costs",
			load:   "budget of 40,000 tokens, 700 each, σ 0.5",
			routes: []string{route},
			run: func(p *products) {
				p.respondWithCost()
				random := rand.New(rand.NewPCG(1, 2))
				sum := 0.
				worst := 0.
				const runs = 20
				for i := range runs {
					used := spend(p, fmt.Sprint("team", i), func() int { return int(700 * math.Exp(.5*random.NormFloat64()-.125)) })
					over := float64(used)/budget - 1
					sum, worst = sum+over, max(worst, over)
				}
				p.addRow("beyond the budget, mean of 20 runs", sum/runs, -inf, .05, "%.4f", sum/runs)
				p.addRow("the same, worst run", worst, -inf, .25, "%.4f", worst)
			},
		},
		{
			name:   "tokens per minute",
			load:   "60,000 per minute, 50 each, 3 times as many",
			routes: []string{`path: "/quota", rate_limit: [{key_by: "header:X-Caller", rate: 60000, per: minute, burst: 2000, cost: 50, cost_from: "json:usage.total_tokens"}]`},
			run: func(p *products) {
				var used atomic.Int64
				p.upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
					tokens := 25 + rand.IntN(51)
					used.Add(int64(tokens))
					w.Header().Set("Content-Type", "application/json")
					fmt.Fprintf(w, `{"usage": {"total_tokens": %d}}`, tokens)
				})
				start := time.Now()
				p.offer(60, 15*time.Second, "ann", 0, 1, 2)
				due := 2000 + 1000*time.Since(start).Seconds()
				p.addRow("used / (B + R·T)", float64(used.Load())/due, .9, 1.01, "%.4f", float64(used.Load())/due)
			},
		},
	}
}

func parallelProducts() []product {
	const four = `path: "/a", rate_limit: [{key_by: "header:X-Caller", concurrency: 4}]`
	greedy := func(p *products) int64 {
		end, most := p.stream()
		defer close(end)
		var all sync.WaitGroup
		for i := range 12 {
			all.Go(func() {
				for start := time.Now(); time.Since(start) < 3*time.Second; {
					if p.get(i, "/a", "ann", "X-Short", "1") != http.StatusOK {
						time.Sleep(time.Millisecond)
					}
				}
			})
		}
		all.Wait()
		return most.Load()
	}
	// hold opens requests that do not end, each on the next node.
	hold := func(p *products, nodes ...int) (open []*http.Response) {
		for _, node := range nodes {
			if resp := p.open(node, "/a", "ann"); resp != nil && resp.StatusCode == http.StatusOK {
				open = append(open, resp)
			}
		}
		return open
	}
	return []product{
		{
			name:    "4 parallel requests",
			load:    "12 clients that send all the time",
			routes:  []string{four},
			isQuick: true,
			run: func(p *products) {
				most := greedy(p)
				p.addRow("most at once at the upstream", float64(most), 4, 4, "%d", most)
				p.Redis.Stop()
				waitForLocalLimits(p.Cluster)
				most = greedy(p)
				p.addRow("the same without Redis", float64(most), 3, 4, "%d", most)
			},
		},
		{
			name:    "one request after the other, limit 1",
			load:    "1,000, each to the next node",
			isQuick: true,
			routes:  []string{`path: "/a", rate_limit: [{key_by: "header:X-Caller", concurrency: 1}]`},
			run: func(p *products) {
				rejected := 0
				for i := range 1000 {
					if p.get(i, "/a", "ann") != http.StatusOK {
						rejected++
					}
				}
				p.addRow("rejected", float64(rejected), 0, 0, "%d", rejected)
			},
		},
		{
			name:   "a node is killed",
			load:   "with 4 open streams",
			routes: []string{four},
			run: func(p *products) {
				end, _ := p.stream()
				defer close(end)
				if open := hold(p, 2, 2, 2, 2); len(open) != 4 {
					p.TB.Fatalf("only %d streams are open", len(open))
				}
				p.Nodes[2].Kill()
				start := time.Now()
				var open []*http.Response
				for len(open) < 4 && time.Since(start) < time.Minute {
					open = append(open, hold(p, 0)...)
					time.Sleep(10 * time.Millisecond)
				}
				took := time.Since(start).Seconds()
				p.addRow("all 4 permits are free after, s", took, 0, 16, "%.1f", took)
				for _, resp := range open {
					_ = resp.Body.Close()
				}
			},
		},
		{
			name:   "a stream ends",
			load:   "limit 4, on another node",
			routes: []string{four},
			run: func(p *products) {
				end, _ := p.stream()
				defer close(end)
				if open := hold(p, 0, 0, 0, 0); len(open) != 4 {
					p.TB.Fatalf("only %d streams are open", len(open))
				}
				worst := time.Duration(0)
				for range 20 {
					end <- struct{}{}
					start := time.Now()
					for len(hold(p, 1)) == 0 {
					}
					worst = max(worst, time.Since(start))
				}
				p.addRow("its permit is free after, ms, worst of 20", float64(worst.Milliseconds()), 0, 50, "%d", worst.Milliseconds())
			},
		},
		{
			name:   "requests beyond 4 parallel ones",
			load:   "600/s",
			routes: []string{four, strings.Replace(four, "/a", "/quota", 1)},
			run: func(p *products) {
				end, _ := p.stream()
				defer close(end)
				for range 4 {
					if resp := p.open(0, "/quota", "ann"); resp == nil || resp.StatusCode != http.StatusOK {
						p.TB.Fatal("a stream cannot be opened")
					}
				}
				before := p.Redis.Scripts()
				passed := p.offer(600, 5*time.Second, "ann", 0, 1, 2)
				perRequest := float64(p.Redis.Scripts()-before) / 3000
				p.addRow("admitted", float64(passed), 0, 0, "%d", passed)
				p.addRow("scripts per request", perRequest, 0, .6, "%.2f", perRequest)
			},
		},
	}
}

// provenProducts are exact: tests prove them, and the table only repeats their results.
func provenProducts() []product {
	proven := func(name, dir, test string) product {
		command := "go test -run " + test + " ./" + dir
		if inModule, ok := strings.CutPrefix(dir, "tests/system/"); ok {
			command = "go test -C tests/system -run " + test + " ./" + inModule
		}
		return product{
			name: name,
			load: "`" + command + "`",
			run: func(p *products) {
				cmd := exec.Command("go", "test", "-count=1", "-pgo=off", "-v", "-run", "^"+test+"$")
				cmd.Dir = harness.Path(dir)
				out, err := cmd.CombinedOutput()
				passed := strings.Count(string(out), "\n--- PASS: Test") // without subtests, which are indented
				if err != nil {
					p.TB.Logf("%s", out)
					passed = 0
				}
				p.addRow("passed tests", float64(passed), 1, inf, "%d", passed)
			},
		}
	}
	return []product{
		proven("days with 23 and 25 hours, last second of a month", "limiter/quota", "TestQuotaBeginsAgainAtMidnight"),
		proven("a master that is cut off stops writing, its successor writes", "tests/system/release/machines", "TestCutOffMasterStopsWriting"),
		proven("the script and the nodes compute the same", "limiter", "TestDecisionsMatchReference"),
		proven("the same for quotas", "limiter/quota", "TestQuotaMatchesReference"),
	}
}
