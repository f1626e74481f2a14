package accuracy

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// waitingExperiments are limits whose requests wait in a queue.
func waitingExperiments() []experiment {
	const rateWithQueue = `
routes:
  - path: "/a"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", rps: 50, burst: 10, wait_ms: 5000}]
`
	const permitsWithQueue = `
routes:
  - path: "/a"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", concurrency: 4, wait_ms: 60000}]
`
	return []experiment{
		{
			name:    "clients wait for a rate",
			load:    "R=50 B=10, 40 clients that send all the time",
			config:  rateWithQueue,
			isQuick: true,
			run: func(bed *testbed) {
				arrivals := bed.sendAll(40, 10*time.Second, func() {})

				bed.admittedWhileWaiting(arrivals, within(.985, 1.001))
				excess := excessOfAnyWindow(arrivals, 50)
				const most = 10*1.01 + 1 // the burst and 1 %, and the request that begins the window
				bed.addRow("most in any window beyond R·w", excess, within(0, most), "%.1f", excess)
			},
		},
		{
			name:   "clients wait while Redis is killed",
			load:   "R=50 B=10, 40 clients that send all the time",
			config: rateWithQueue,
			run: func(bed *testbed) {
				arrivals := bed.sendAll(40, 16*time.Second, func() {
					time.Sleep(3 * time.Second)
					bed.Redis.Stop()
					time.Sleep(5 * time.Second)
					bed.Redis.Start()
				})

				bed.admittedWhileWaiting(arrivals, within(.95, 1.05))
			},
		},
		leavingClients{
			name:     "two thirds of the clients leave after a second",
			duration: 10 * time.Second,
			patience: func(client int) time.Duration {
				if client%3 == 0 {
					return time.Minute
				}
				return time.Second
			},
			leastServed: .95,
		}.experiment(),
		leavingClients{
			name:        "all clients leave after 1 s",
			duration:    20 * time.Second,
			patience:    func(int) time.Duration { return time.Second },
			leastServed: .9,
		}.experiment(),
		leavingClients{
			name:     "all clients leave after 0.5 to 1.5 s",
			duration: 20 * time.Second,
			patience: func(client int) time.Duration {
				random := rand.New(rand.NewPCG(uint64(client), 1))
				return time.Second/2 + time.Duration(random.Int64N(int64(time.Second)))
			},
			leastServed: .9,
		}.experiment(),
		leavingClients{
			name:        "all clients leave after 3 s",
			duration:    20 * time.Second,
			patience:    func(int) time.Duration { return 3 * time.Second },
			leastServed: .9,
		}.experiment(),
		leavingClientsOfSlowUpstream("all clients leave after 1 s, slow upstream", 4000, within(0, 1.01)),
		leavingClientsOfSlowUpstream("the same with a wait below the timeout of the clients", 300, within(.9, 1.01)),
		{
			name:    "a queue for 4 permits",
			load:    "100 clients, requests of 100 ms",
			config:  permitsWithQueue,
			isQuick: true,
			run:     permitQueue,
		},
		{
			name:   "a node with waiting requests is killed",
			load:   "60 clients for 4 permits, requests of 100 ms",
			config: permitsWithQueue,
			run:    permitQueueOfKilledNode,
		},
	}
}

// sendAll has clients send sequential requests, and returns their arrival times at the upstream, since the start.
func (bed *testbed) sendAll(clients int, duration time.Duration, meanwhile func()) (arrivals []time.Duration) {
	var mu sync.Mutex
	start := time.Now()
	bed.upstream.Handle(func(http.ResponseWriter, *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		arrivals = append(arrivals, time.Since(start))
	})
	var all sync.WaitGroup
	for i := range clients {
		all.Go(func() {
			for time.Since(start) < duration {
				bed.get(i, "/a", "ann")
			}
		})
	}
	meanwhile()
	all.Wait()
	slices.Sort(arrivals)
	return arrivals
}

// admittedWhileWaiting compares the arrivals after the burst with the rate of 50 requests per second.
func (bed *testbed) admittedWhileWaiting(arrivals []time.Duration, want interval) {
	const from = time.Second
	last := arrivals[len(arrivals)-1]
	ratio := float64(len(between(arrivals, from, last))) / (50 * (last - from).Seconds())
	bed.addRow("admitted / (R·t)", ratio, want, "%.4f", ratio)
}

// leavingClients overloads a queue with clients that disconnect before wait_ms is over. The tokens that they had
// reserved must not be lost.
type leavingClients struct {
	name        string
	duration    time.Duration
	patience    func(client int) time.Duration // how long a client waits for its response
	leastServed float64                        // the share of the rate that must reach clients in time
}

func (l leavingClients) experiment() experiment {
	return experiment{
		name: l.name,
		load: "R=20 B=1, 60/s, wait_ms 4000, upstream answers at once",
		config: `
routes:
  - path: "/a"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", rps: 20, burst: 1, wait_ms: 4000}]
`,
		run: func(bed *testbed) {
			ratio := bed.servedOfRate(l.duration, l.patience)
			bed.addRow("served / (R·t)", ratio, within(l.leastServed, 1.01), "%.4f", ratio)
		},
	}
}

// leavingClientsOfSlowUpstream is like leavingClients, but the upstream takes 100 ms. If waitMS exceeds the clients'
// timeout of 1 s, each request is forwarded just before its client leaves, so few responses arrive in time.
func leavingClientsOfSlowUpstream(name string, waitMS int, wantServed interval) experiment {
	const config = `
routes:
  - path: "/a"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", rps: 20, burst: 1, wait_ms: %d}]
`
	return experiment{
		name:   name,
		load:   fmt.Sprintf("R=20 B=1, 60/s, wait_ms %d, upstream takes 100 ms", waitMS),
		config: fmt.Sprintf(config, waitMS),
		run: func(bed *testbed) {
			bed.upstream.Handle(func(http.ResponseWriter, *http.Request) { time.Sleep(100 * time.Millisecond) })

			ratio := bed.servedOfRate(20*time.Second, func(int) time.Duration { return time.Second })
			bed.addRow("served / (R·t)", ratio, wantServed, "%.4f", ratio)
		},
	}
}

// servedOfRate sends three times the rate of 20 requests per second. It returns the responses that reach their clients
// in time, as a share of that rate.
func (bed *testbed) servedOfRate(duration time.Duration, patience func(i int) time.Duration) float64 {
	const perSecond = 20
	var served atomic.Int64
	var all sync.WaitGroup
	start := time.Now()
	for i := range int(3 * perSecond * duration.Seconds()) {
		time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / (3 * perSecond))))
		all.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), patience(i))
			defer cancel()
			url := "http://" + bed.addrs[i%size] + "/a"
			resp, _ := experimentClient.Send(ctx, http.MethodGet, url, "", "X-Caller", "ann")
			if resp.Status == http.StatusOK {
				served.Add(1)
			}
		})
	}
	took := time.Since(start)
	inTime := served.Load()
	all.Wait()
	return float64(inTime) / (perSecond * took.Seconds())
}

// permitQueue measures how much of the time the permits are idle although requests wait for them.
func permitQueue(bed *testbed) {
	const clients, each, took = 100, 3, 100 * time.Millisecond
	var current, most atomic.Int64
	bed.upstream.Handle(func(http.ResponseWriter, *http.Request) {
		n := current.Add(1)
		for old := most.Load(); n > old && !most.CompareAndSwap(old, n); old = most.Load() {
		}
		time.Sleep(took)
		current.Add(-1)
	})

	var all sync.WaitGroup
	start := time.Now()
	for i := range clients {
		all.Go(func() {
			for range each {
				bed.get(i, "/a", "ann")
			}
		})
	}
	all.Wait()

	const busy = clients * each * took / 4 // how long the requests take if all 4 permits are always in use
	idle := 100 * (1 - busy.Seconds()/time.Since(start).Seconds())
	bed.addRow("time in which the permits are idle, %", idle, within(-1, 3), "%.1f", idle)
	bed.addCount("most at once at the upstream", int(most.Load()), exactly(4))
}

// permitQueueOfKilledNode measures how long it takes until requests start again.
func permitQueueOfKilledNode(bed *testbed) {
	const took = 100 * time.Millisecond
	var mu sync.Mutex
	var last time.Time
	var longest time.Duration // between two starts
	bed.upstream.Handle(func(http.ResponseWriter, *http.Request) {
		mu.Lock()
		if !last.IsZero() {
			longest = max(longest, time.Since(last))
		}
		last = time.Now()
		mu.Unlock()
		time.Sleep(took)
	})

	var all sync.WaitGroup
	start := time.Now()
	for i := range 60 {
		all.Go(func() {
			for time.Since(start) < 12*time.Second {
				if bed.get(i, "/a", "ann") == 0 {
					return // its node was killed
				}
			}
		})
	}
	time.Sleep(2 * time.Second)
	countKeys := func() int { return len(bed.Redis.Client.Keys(context.Background(), "*:permits*").Val()) }
	if countKeys() == 0 {
		bed.TB.Error("found no key of the limit in Redis, although its permits are in use")
	}

	bed.Nodes[nodeC].Kill()
	all.Wait()
	// In a limit with a queue, the permits of a killed node expire after 3 s.
	bed.addRow("longest pause, s", longest.Seconds(), within(0, 5), "%.1f", longest.Seconds())

	// What the killed node has left in Redis must expire.
	time.Sleep(15 * time.Second)
	bed.addCount("keys of the limit in Redis after 15 s", countKeys(), exactly(0))
}
