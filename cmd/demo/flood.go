package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/node/cli"
)

// During a flood, the upstream is slowed down to floodWorkers/floodWork, or 66 requests a second. That is below one
// user's rate limit, so it takes the concurrency limits, not the rate limit, to stop the flood.
const (
	floodWorkers = 4
	floodWork    = 60 * time.Millisecond // how long each request takes
	floodClients = 40                    // how many clients mallory runs

	floodBaseline = 10              // requests that bob sends before the flood, to show the normal latency
	floodReports  = 2 * time.Second // time between two progress reports
)

// flood overloads the upstream "users" with requests from the user mallory, while the user bob sends one request at a
// time. It returns at once, and the flood continues until d.stopFlood is called.
func (d *demo) flood(ctx context.Context, name string) (string, error) {
	if name != d.users.name {
		return "", fmt.Errorf("upstream: must be users, got %q", name)
	}
	d.stopFlood()

	bob := &floodCaller{name: "bob"}
	mallory := &floodCaller{name: "mallory"}
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: floodClients}}
	for _, c := range []*floodCaller{bob, mallory} {
		token, err := cli.Token{User: c.name, TTL: 24 * time.Hour}.Sign(d.opts.config, d.environment(d.members[0]))
		if err != nil {
			return "", fmt.Errorf("cannot create a token: %w", err)
		}
		c.client = client
		c.url = "http://" + d.addrs.gateway + "/api/users/1"
		c.token = token
	}

	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	d.users.isFlooded.Store(true)
	d.stopFlood = func() {
		cancel()
		running.Wait()
		client.CloseIdleConnections()
		d.users.isFlooded.Store(false)
	}

	keepSending := func(c *floodCaller) {
		for ctx.Err() == nil {
			c.send(ctx)
		}
	}
	running.Go(func() {
		for i := 0; i < floodBaseline && ctx.Err() == nil; i++ {
			bob.send(ctx)
		}
		d.printf("%s %s, alone", d.style.Warn("flood   "), bob.report())

		running.Go(func() { keepSending(bob) })
		for range floodClients {
			running.Go(func() { keepSending(mallory) })
		}

		reports := time.Tick(floodReports)
		for {
			select {
			case <-ctx.Done():
				return
			case <-reports:
				d.printf("%s %s; %s", d.style.Warn("flood   "), bob.report(), mallory.report())
			}
		}
	})

	return fmt.Sprintf("users has only %d workers, and mallory floods it; heal users ends that", floodWorkers), nil
}

// floodCaller sends the requests of one simulated user during a flood, and counts their results.
type floodCaller struct {
	name, url, token string
	client           *http.Client

	mu             sync.Mutex // guards the counts since the last report
	served, failed int
	took           time.Duration // total for the served requests
}

// send sends one request, and counts its result.
func (c *floodCaller) send(ctx context.Context) {
	start := time.Now()
	isServed := c.get(ctx)

	c.mu.Lock()
	if isServed {
		c.served++
		c.took += time.Since(start)
	} else {
		c.failed++
	}
	c.mu.Unlock()

	if !isServed {
		deadline.Sleep(ctx, time.Second) // errors come at once, so without a pause the flood would use all of the CPU
	}
}

// get sends a request, and reports whether the response has the status 200.
func (c *floodCaller) get(ctx context.Context) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.url, nil)
	if err != nil {
		return false
	}
	req.Header.Set("Authorization", "Bearer "+c.token)

	resp, err := c.client.Do(req)
	if err != nil {
		return false
	}
	_, _ = io.Copy(io.Discard, resp.Body) // so that the connection can be reused
	_ = resp.Body.Close()

	return resp.StatusCode == http.StatusOK
}

// report returns a summary of the requests since its last call, and resets the counts.
func (c *floodCaller) report() string {
	c.mu.Lock()
	defer c.mu.Unlock()

	meanMS := c.took.Milliseconds() / int64(max(c.served, 1))
	text := fmt.Sprintf("%s: %d served in %d ms each", c.name, c.served, meanMS)
	if c.failed > 0 {
		text += fmt.Sprintf(", %d rejected", c.failed)
	}

	c.served = 0
	c.failed = 0
	c.took = 0
	return text
}
