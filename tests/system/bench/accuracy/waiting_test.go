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

// waitingProducts are limits whose requests wait in a queue.
func waitingProducts() []product {
	const rate50 = `path: "/a", rate_limit: [{key_by: "header:X-Caller", rps: 50, burst: 10, wait_ms: 5000}]`
	return []product{
		{
			name:    "clients wait for a rate",
			load:    "R=50 B=10, 40 clients that send all the time",
			routes:  []string{rate50},
			isQuick: true,
			run: func(p *products) {
				arrivals := p.sendAll(40, 10*time.Second, nil)
				p.admittedWhileWaiting(arrivals, .985, 1.001)
				excess := excessOfAnyWindow(arrivals, 50)
				p.addRow("most in any window beyond R·w", excess, 0, 10*1.01+1, "%.1f", excess) // the +1 is the request that begins the window
			},
		},
		{
			name:   "clients wait while Redis is killed",
			load:   "R=50 B=10, 40 clients that send all the time",
			routes: []string{rate50},
			run: func(p *products) {
				arrivals := p.sendAll(40, 16*time.Second, func() {
					time.Sleep(3 * time.Second)
					p.Redis.Stop()
					time.Sleep(5 * time.Second)
					p.Redis.Start()
				})
				p.admittedWhileWaiting(arrivals, .95, 1.05)
			},
		},
		leavingClients("two thirds of the clients leave after a second", 10*time.Second, .95, func(i int) time.Duration {
			if i%3 == 0 {
				return time.Minute
			}
			return time.Second
		}),
		leavingClients("all clients leave after 1 s", 20*time.Second, .9, func(int) time.Duration {
			return time.Second
		}),
		leavingClients("all clients leave after 0.5 to 1.5 s", 20*time.Second, .9, func(i int) time.Duration {
			return time.Second/2 + time.Duration(rand.New(rand.NewPCG(uint64(i), 1)).Int64N(int64(time.Second)))
		}),
		leavingClients("all clients leave after 3 s", 20*time.Second, .9, func(int) time.Duration {
			return 3 * time.Second
		}),
		leavingClientsOfSlowUpstream("all clients leave after 1 s, slow upstream", 4000, 0),
		leavingClientsOfSlowUpstream("the same with a wait below the timeout of the clients", 300, .9),
		{
			name:    "a queue for 4 permits",
			load:    "100 clients, requests of 100 ms",
			isQuick: true,
			run:     permitQueue,
			routes:  []string{`path: "/a", rate_limit: [{key_by: "header:X-Caller", concurrency: 4, wait_ms: 60000}]`},
		},
		{
			name:   "a node with waiting requests is killed",
			load:   "60 clients for 4 permits, requests of 100 ms",
			run:    permitQueueOfKilledNode,
			routes: []string{`path: "/a", rate_limit: [{key_by: "header:X-Caller", concurrency: 4, wait_ms: 60000}]`},
		},
	}
}

// sendAll has clients send sequential requests, and returns their arrival times at the upstream, relative to the first.
func (p *products) sendAll(clients int, duration time.Duration, meanwhile func()) (arrivals []time.Duration) {
	var mu sync.Mutex
	start := time.Now()
	p.upstream.Handle(func(http.ResponseWriter, *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		arrivals = append(arrivals, time.Since(start))
	})
	var all sync.WaitGroup
	for i := range clients {
		all.Go(func() {
			for time.Since(start) < duration {
				p.get(i, "/a", "ann")
			}
		})
	}
	if meanwhile != nil {
		meanwhile()
	}
	all.Wait()
	slices.Sort(arrivals)
	return arrivals
}

// admittedWhileWaiting compares the arrivals after the burst with the rate of 50 requests per second.
func (p *products) admittedWhileWaiting(arrivals []time.Duration, least, most float64) {
	const from = time.Second
	last := arrivals[len(arrivals)-1]
	ratio := float64(len(between(arrivals, from, last))) / (50 * (last - from).Seconds())
	p.addRow("admitted / (R·t)", ratio, least, most, "%.4f", ratio)
}

// leavingClients overloads a queue with clients that disconnect before wait_ms: client i after patience(i). They must
// be served at least this part of the rate.
func leavingClients(name string, duration time.Duration, least float64, patience func(i int) time.Duration) product {
	return product{
		name:   name,
		load:   "R=20 B=1, 60/s, wait_ms 4000, upstream answers at once",
		routes: []string{`path: "/a", rate_limit: [{key_by: "header:X-Caller", rps: 20, burst: 1, wait_ms: 4000}]`},
		run: func(p *products) {
			ratio := p.servedOfRate(duration, patience)
			p.addRow("served / (R·t)", ratio, least, 1.01, "%.4f", ratio)
		},
	}
}

// leavingClientsOfSlowUpstream is like leavingClients, but the upstream takes 100 ms. If waitMS exceeds the clients'
// timeout of 1 s, each request is forwarded just before its client leaves, so few responses arrive in time.
func leavingClientsOfSlowUpstream(name string, waitMS int, least float64) product {
	const route = `path: "/a", rate_limit: [{key_by: "header:X-Caller", rps: 20, burst: 1, wait_ms: %d}]`
	return product{
		name:   name,
		load:   fmt.Sprintf("R=20 B=1, 60/s, wait_ms %d, upstream takes 100 ms", waitMS),
		routes: []string{fmt.Sprintf(route, waitMS)},
		run: func(p *products) {
			p.upstream.Handle(func(http.ResponseWriter, *http.Request) { time.Sleep(100 * time.Millisecond) })

			ratio := p.servedOfRate(20*time.Second, func(int) time.Duration { return time.Second })
			p.addRow("served / (R·t)", ratio, least, 1.01, "%.4f", ratio)
		},
	}
}

// servedOfRate compares the responses that reach their clients in time with a rate of 20 requests per second.
func (p *products) servedOfRate(duration time.Duration, patience func(i int) time.Duration) float64 {
	const perSecond = 20
	var served atomic.Int64
	var all sync.WaitGroup
	start := time.Now()
	for i := range int(3 * perSecond * duration.Seconds()) {
		time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / (3 * perSecond))))
		all.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), patience(i))
			defer cancel()
			resp, _ := productClient.Send(ctx, http.MethodGet, "http://"+p.addrs[i%size]+"/a", "", "X-Caller", "ann")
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
func permitQueue(p *products) {
	const clients, each, took = 100, 3, 100 * time.Millisecond
	var current, most atomic.Int64
	p.upstream.Handle(func(http.ResponseWriter, *http.Request) {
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
				p.get(i, "/a", "ann")
			}
		})
	}
	all.Wait()
	idle := 100 * (1 - (clients*each*took/4).Seconds()/time.Since(start).Seconds())
	p.addRow("time in which the permits are idle, %", idle, -1, 3, "%.1f", idle)
	p.addRow("most at once at the upstream", float64(most.Load()), 4, 4, "%d", most.Load())
}

// permitQueueOfKilledNode measures how long it takes until requests start again.
func permitQueueOfKilledNode(p *products) {
	const took = 100 * time.Millisecond
	var mu sync.Mutex
	var last time.Time
	var longest time.Duration // between two starts
	p.upstream.Handle(func(http.ResponseWriter, *http.Request) {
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
				if p.get(i, "/a", "ann") == 0 {
					return // its node was killed
				}
			}
		})
	}
	time.Sleep(2 * time.Second)
	p.Nodes[2].Kill()
	all.Wait()
	p.addRow("longest pause, s", longest.Seconds(), 0, 5, "%.1f", longest.Seconds())
	time.Sleep(15 * time.Second)
	keys := p.Redis.Client.Keys(context.Background(), "*:requests*").Val()
	p.addRow("keys of the limit in Redis after 15 s", float64(len(keys)), 0, 0, "%d", len(keys))
}
