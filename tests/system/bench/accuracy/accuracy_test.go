package accuracy

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9/logging"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

var (
	resultsFile = flag.String("results", "", "file to write the table to")
	attempts    = flag.Int("attempts", 12,
		"how often to measure a scenario while the machine is too busy for valid results")
)

func TestMain(m *testing.M) {
	logging.Disable() // it would report every failed connection to Redis, and Redis fails on purpose
	harness.Main(m)
}

// BenchmarkAccuracy runs each scenario and each experiment on a new cluster, and fails if a metric is out of its
// bounds. With -short it only shows that the benchmark works. Each scenario and experiment has its own bounds, and
// report.add is what fails the benchmark.
func BenchmarkAccuracy(b *testing.B) {
	harness.Require(b, "accuracy of rate limits", "redis-server")
	list := scenarios()
	if testing.Short() {
		list = shortScenarios()
	}
	publication := results.Begin(b, *resultsFile, "make bench-accuracy", "redis-server")
	report := table{conditions: publication.Conditions}

	// Scenarios compare a rate limit under a steady load with an exact token bucket.
	for _, scenario := range list {
		report.add(b, scenario.name, func(b *testing.B) []row {
			run := measure(b, scenario)
			run.report(b)
			return run.rows()
		})
	}

	// Experiments send their own requests, to quotas, concurrency limits and queues.
	for _, experiment := range experiments() {
		if !testing.Short() || experiment.isQuick {
			report.add(b, experiment.name, func(b *testing.B) []row { return runExperiment(b, experiment) })
		}
	}

	publication.Publish(report.String())
}

// add measures a scenario and adds its metrics. It measures again while the machine is too busy for a valid result.
// Except with -short, it fails the benchmark if a metric is missed or stays invalid.
func (t *table) add(b *testing.B, name string, measure func(*testing.B) []row) {
	var rows []row
	for i := range *attempts {
		b.Run(name, func(b *testing.B) { rows = measure(b) })
		isInvalid := slices.ContainsFunc(rows, func(r row) bool { return r.verdict == invalid })
		if !isInvalid || testing.Short() || i == *attempts-1 {
			break
		}
		b.Logf("%s: the machine was too busy, measuring again", name)
	}
	t.rows = append(t.rows, rows...)
	for _, row := range rows {
		b.Log(row)
		if row.failed() && !testing.Short() {
			b.Fail()
		}
	}
}

// size is the number of nodes.
const size = 3

// startCluster starts what a scenario runs on, and returns the addresses for its load. The cluster has no nodes if the
// scenario measures another design.
func startCluster(tb testing.TB, s scenario) (c *benchenv.Cluster, addrs []string) {
	tb.Helper()
	c = benchenv.NewCluster(tb, 1)
	if s.noRedis {
		c.Redis.Stop()
	}
	if s.design != nil {
		return c, startDesign(c, s)
	}

	// Each load has a route of its own.
	global := ""
	routes := "routes:\n"
	for n, load := range s.loads {
		routes += fmt.Sprintf("  - path: \"%s*\"\n    upstream: %q\n", path(n), c.Upstreams[0].URL)
		if load.limit.global {
			global = "global_rate_limit: {" + load.limit.config() + "}\n"
		} else {
			routes += "    rate_limit: {" + load.limit.config() + "}\n"
		}
	}

	startNodes(c, harness.Config{Sections: global + routes}, s.relayRedis)
	if !s.noRedis {
		c.WaitForRedis()
	}
	return c, c.Addrs()
}

// startNodes starts all nodes with the same routes and limits. It returns when each sees all others.
func startNodes(c *benchenv.Cluster, config harness.Config, relayRedis bool) {
	c.TB.Helper()
	config.Server = `trusted_proxies: ["127.0.0.1"], drain_delay_ms: 0`
	config.Sections = "log: {access: \"off\"}\n" + config.Sections
	config.Redis = cmp.Or(config.Redis, c.Redis.Addr)
	config.RedisTimeout = int(redisTimeout.Milliseconds())

	c.ConfigureWithRelays(size, config)
	if relayRedis {
		c.RelayRedis(c.TB, c.Redis.Addr)
	}

	// The first node would wait ten seconds for the nodes that start after it. So it only joins them when it restarts.
	peers := c.Configs[0].Join
	c.Configs[0].Join = ""
	c.Start(size)
	c.Configs[0].Join = peers
}

// path is the beginning of the paths that load n requests.
func path(n int) string { return fmt.Sprintf("/%d/", n) }

// run is what was observed while a scenario ran. Times count from its start.
type run struct {
	scenario   scenario
	cluster    *benchenv.Cluster
	start      time.Time
	moments    map[string]moment
	results    []harness.Results // of each load
	clients    [][]time.Duration // when requests of the first load reached the upstream, for each client
	admitted   []time.Duration   // the same, for all clients together
	lateTimers float64           // see watchTimers
	redisRuns  bool              // without interruption
}

// moment is the state of the nodes at one time of a run.
type moment struct {
	at      time.Duration
	scripts int // that Redis has run
	nodes   []harness.Samples
}

// measure starts a cluster and runs the scenario on it.
func measure(tb testing.TB, s scenario) *run {
	tb.Helper()
	c, addrs := startCluster(tb, s)
	r := &run{scenario: s, cluster: c, moments: map[string]moment{}, results: make([]harness.Results, len(s.loads))}
	r.redisRuns = !s.noRedis && !slices.ContainsFunc(s.events, func(e event) bool { return e.name == redisDown })

	r.start = time.Now()
	arrivals := r.recordArrivals()
	r.record(begin)
	stopTimers := watchTimers()

	var loads sync.WaitGroup
	defer loads.Wait()
	for i, l := range s.loads {
		loads.Go(func() { r.results[i] = l.requests(i, addrs, s.duration).Run(tb.Context()) })
	}
	for _, e := range s.events {
		time.Sleep(time.Until(r.start.Add(e.at)))
		r.record(e.name)
		if e.do != nil {
			e.do(c)
		}
	}
	loads.Wait()

	r.lateTimers = stopTimers()
	if measured := r.results[0]; measured.Count(http.StatusOK) == 0 {
		tb.Fatalf("none of %d requests succeeded; the last result: %+v", len(measured), measured[len(measured)-1])
	}
	r.record(end)
	r.clients = arrivals()
	r.admitted = slices.Sorted(slices.Values(slices.Concat(r.clients...)))
	return r
}

// recordArrivals notes when requests of the first load reach the upstream, and returns a function
// that returns these times for each client.
func (r *run) recordArrivals() func() [][]time.Duration {
	var mu sync.Mutex
	paths := map[string][]time.Duration{}
	r.cluster.Upstreams[0].Handle(func(_ http.ResponseWriter, req *http.Request) {
		if strings.HasPrefix(req.URL.Path, path(0)) {
			mu.Lock()
			defer mu.Unlock()
			paths[req.URL.Path] = append(paths[req.URL.Path], time.Since(r.start))
		}
	})
	return func() [][]time.Duration {
		mu.Lock()
		defer mu.Unlock()
		return slices.Collect(maps.Values(paths))
	}
}

// record notes the state of the nodes under a name, so that metrics can refer to it.
func (r *run) record(name string) {
	if name == "" {
		return
	}
	var m moment
	for _, n := range r.cluster.Nodes {
		m.nodes = append(m.nodes, n.Metrics())
	}
	if r.redisRuns {
		m.scripts = r.cluster.Redis.Scripts()
	}
	m.at = time.Since(r.start)
	r.moments[name] = m
}

// load is a steady stream of requests.
type load struct {
	limit   limit
	rate    int  // requests per second
	clients int  // client addresses that are used in turn; 0: a new one for each request
	skewed  bool // the nodes receive 80, 15 and 5 % of the requests
}

// requests returns load n of a scenario.
func (l load) requests(n int, nodes []string, duration time.Duration) harness.Load {
	shares := []int{1, 1, 1}
	if l.skewed {
		shares = []int{16, 3, 1}
	}
	var urls []string
	for i, addr := range nodes {
		urls = append(urls, slices.Repeat([]string{"http://" + addr}, shares[i])...)
	}
	return harness.Load{
		URLs:        urls,
		Rate:        l.rate,
		Count:       int(float64(l.rate) * duration.Seconds()),
		MaxInFlight: 64 * size,
		RandomGaps:  true,
		Failover:    true,
		Prepare: func(i int, req *http.Request) {
			client := i % cmp.Or(l.clients, i+1)
			req.URL.Path = path(n) + fmt.Sprint(client)
			address := netip.AddrFrom4([4]byte{10, byte(client >> 16), byte(client >> 8), byte(client)})
			req.Header.Set("X-Forwarded-For", address.String())
		},
	}
}

// limit is the rate limit of one load.
type limit struct {
	keyBy       string
	rate, burst int
	per         string // of the rate; empty: second
	cost        int    // of each request; 0: 1
	strict      bool
	global      bool // it is the global limit, not a route's limit
}

// config returns the keys of the limit in the configuration file.
func (l limit) config() string {
	return fmt.Sprintf("key_by: %s, rate: %d, per: %s, burst: %d, cost: %d, strict: %t",
		l.keyBy, l.rate, cmp.Or(l.per, "second"), l.burst, l.tokens(), l.strict)
}

// tokens is how many tokens a request takes.
func (l limit) tokens() int { return cmp.Or(l.cost, 1) }
