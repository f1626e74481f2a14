//go:build linux

package main

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	// patience is how long a client waits for a response.
	patience = 2 * time.Second
	// calmLoad is the share of the capacity that is sent after the burst.
	calmLoad = 0.5
	// normalShare is the share of a second's requests that a proxy serves in time when it is back to normal.
	normalShare = 0.99
)

// plan has the size of a trial.
type plan struct {
	clients      int
	capacityTime time.Duration
	burstSeconds int
	calmSeconds  int
}

func choosePlan() plan {
	if *quick {
		return plan{clients: 20, capacityTime: 300 * time.Millisecond, burstSeconds: 1}
	}
	return plan{clients: 500, capacityTime: 3 * time.Second, burstSeconds: 10, calmSeconds: 7}
}

// trial is one burst for a new process of a proxy.
type trial struct {
	scenario scenario
	proxy    string
	times    float64 // the load of the burst, as a multiple of the capacity
}

// outcome is the result of a trial.
type outcome struct {
	capacity    float64  // requests per second, during the burst
	burst, calm []second // the requests that were due in each second
	gateway     []string // the last columns, which the other proxies lack
}

// second counts the outcomes of requests.
type second struct{ sent, served, badGateway, otherStatus atomic.Int64 }

// target is a running proxy with its clients.
type target struct {
	*benchenv.Proxy

	clients []client
}

// start starts a proxy, and connects its clients.
func (t trial) start(tb testing.TB, env *benchenv.Env, plan plan) target {
	proxy, addr := t.scenario.start(tb, env, t.proxy)

	clients := make([]client, plan.clients)
	for i := range clients {
		clients[i] = newClient(t.scenario, i, addr)
	}
	t.connect(tb, clients)

	started := target{Proxy: proxy, clients: clients}
	started.measureCapacity(plan.capacityTime / 6) // fills pools and caches, which takes too long with little CPU
	return started
}

func (t target) close() {
	for _, c := range t.clients {
		c.close()
	}
	t.Kill()
}

func (t trial) run(tb testing.TB, env *benchenv.Env) outcome {
	plan := choosePlan()
	proxy := t.start(tb, env, plan)
	defer proxy.close()

	// A shared machine changes its speed within seconds. So a twin shows the capacity during the burst.
	twin := t.start(tb, env, plan)
	defer twin.close()

	release := throttle(tb, proxy.Proxy)
	defer throttle(tb, twin.Proxy)()

	rate := proxy.measureCapacity(plan.capacityTime)
	if rate == 0 {
		tb.Fatalf("%s has served nothing in the scenario %s", t.proxy, t.scenario.name)
	}

	o := outcome{
		burst:   make([]second, plan.burstSeconds),
		calm:    make([]second, plan.calmSeconds),
		gateway: []string{"", ""},
	}

	var running sync.WaitGroup
	running.Go(func() { o.capacity = twin.measureCapacity(time.Duration(plan.burstSeconds) * time.Second) })
	sendAtRate(&running, proxy.clients, t.times*rate, o.burst)
	sendAtRate(&running, proxy.clients, calmLoad*rate, o.calm)
	running.Wait()
	release()
	if o.capacity == 0 {
		tb.Fatalf("the twin of %s has served nothing in the scenario %s", t.proxy, t.scenario.name)
	}

	if proxy.Node != nil {
		metrics := proxy.Node.Metrics()
		o.gateway = []string{
			results.Number(metrics.Sum("gateway_limiter_decisions_total", `source="local"`)),
			results.Number(metrics.Sum("gateway_breaker_transitions_total", `to="open"`)),
		}
		if *verbose {
			tb.Logf("decisions: %v", metrics.SumBy("gateway_limiter_decisions_total", "source"))
			tb.Logf("shed: %v", metrics.SumBy("gateway_shed_total", "kind"))
		}
	}
	if *verbose {
		tb.Logf("capacity before the burst: %.0f/s", rate)
		printSeconds(tb, "burst", o.burst)
		printSeconds(tb, "calm", o.calm)
	}
	return o
}

// connect opens the connections that the clients have before the burst.
func (t trial) connect(tb testing.TB, clients []client) {
	const timeout = time.Minute

	for _, c := range clients {
		var used []*http1Conn
		for i := range 1 + t.scenario.spareConns {
			if i > 0 {
				used = append(used, c.(*http1Client).takeIdle()) // so that the next request opens another
			}
			if status := c.get(time.Now().Add(timeout)); status != http.StatusOK {
				tb.Fatalf("%s responds with status %d in the scenario %s", t.proxy, status, t.scenario.name)
			}
		}
		if pool, ok := c.(*http1Client); ok {
			pool.idle = append(pool.idle, used...)
		}
	}
}

// measureCapacity returns how many requests per second the proxy serves with its share of a core, in a closed loop. The
// clients take turns, with enough requests at a time to keep it busy, but too few to overload it. The first tenth of
// the time is for warming up.
//
// It divides by the CPU time, so that clients that fall behind do not lower the result.
func (t target) measureCapacity(duration time.Duration) float64 {
	const timeout = 10 * time.Second
	const concurrency = 64

	var sent, served atomic.Int64
	var isOver atomic.Bool
	var running sync.WaitGroup
	for range concurrency {
		running.Go(func() {
			for !isOver.Load() {
				c := t.clients[int(sent.Add(1))%len(t.clients)]
				if c.get(time.Now().Add(timeout)) == http.StatusOK {
					served.Add(1)
				}
			}
		})
	}
	defer running.Wait()
	defer isOver.Store(true)

	time.Sleep(duration / 10)
	served.Store(0)
	start := t.CPU()

	time.Sleep(duration * 9 / 10)
	cpuSeconds := (t.CPU() - start).Seconds()
	if cpuSeconds == 0 {
		return 0
	}
	return *share * float64(served.Load()) / cpuSeconds
}

// sendAtRate sends requests from random clients in an open loop: evenly spaced, whatever becomes of them. It returns
// after the given seconds, while the last requests are still running.
func sendAtRate(requests *sync.WaitGroup, clients []client, rate float64, seconds []second) {
	random := rand.New(rand.NewPCG(1, 1))
	start := time.Now()

	for i := range int(rate * float64(len(seconds))) {
		offset := time.Duration(float64(i) / rate * float64(time.Second))
		due := start.Add(offset)
		time.Sleep(time.Until(due))

		counts := &seconds[offset/time.Second]
		c := clients[random.IntN(len(clients))]
		requests.Go(func() { counts.add(c.get(due.Add(patience))) })
	}
}

func (s *second) add(status int) {
	s.sent.Add(1)
	switch status {
	case noResponse:
	case http.StatusOK:
		s.served.Add(1)
	case http.StatusBadGateway:
		s.badGateway.Add(1)
	default:
		s.otherStatus.Add(1)
	}
}

func printSeconds(tb testing.TB, phase string, seconds []second) {
	for i := range seconds {
		s := &seconds[i]
		tb.Logf("%s %d: sent %d, served %d, 502s %d, other statuses %d",
			phase, i, s.sent.Load(), s.served.Load(), s.badGateway.Load(), s.otherStatus.Load())
	}
}

var columns = []string{
	"scenario", "proxy", results.AlignRight("load"), results.AlignRight("capacity"),
	results.AlignRight("served in time"), results.AlignRight("normal after"), results.AlignRight("502s"),
	results.AlignRight("local decisions"), results.AlignRight("opened breakers"),
}

// cells returns the columns from the capacity on.
func (o outcome) cells() []string {
	var served, badGateway int64
	for i := range o.burst {
		served += o.burst[i].served.Load()
		badGateway += o.burst[i].badGateway.Load()
	}
	for i := range o.calm {
		badGateway += o.calm[i].badGateway.Load()
	}
	goodput := float64(served) / float64(len(o.burst))

	return slices.Concat([]string{
		results.Number(o.capacity) + "/s",
		fmt.Sprintf("%.0f %%", 100*goodput/o.capacity),
		o.recovery(),
		results.Number(float64(badGateway)),
	}, o.gateway)
}

// recovery returns the time after the burst from which on each second was normal.
func (o outcome) recovery() string {
	normalFrom := 0
	for i := range o.calm {
		if float64(o.calm[i].served.Load()) < normalShare*float64(o.calm[i].sent.Load()) {
			normalFrom = i + 1
		}
	}

	if normalFrom == len(o.calm) {
		return fmt.Sprintf("over %d s", len(o.calm))
	}
	return fmt.Sprintf("%d s", normalFrom)
}
