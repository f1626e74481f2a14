package faults

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9/logging"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	defaultRate  = 480                   // requests per second
	responseTime = 15 * time.Millisecond // of the upstreams, so that requests are in flight at any time

	loadBefore      = 1500 * time.Millisecond // of the fault
	loadAfter       = time.Second             // the recovery
	effectTimeout   = 15 * time.Second        // of a fault: nodes notice a lost peer after 12 s at most
	recoveryTimeout = 30 * time.Second
	pollInterval    = 20 * time.Millisecond
	signalTime      = 50 * time.Millisecond // until a signal and its consequences have reached everybody
)

var (
	resultsFile = flag.String("results", "", "file to write the table to")
	loadRate    = flag.Int("rate", 0, "requests per second, instead of each fault's own rate")
)

func TestMain(m *testing.M) {
	logging.Disable() // it would report every failed connection to Redis, and Redis fails on purpose
	harness.Main(m)
}

// BenchmarkFaults injects each fault of faults_test.go into a new cluster under load, and fails if the fault's
// guarantee does not hold. With -short it only shows that the benchmark works.
func BenchmarkFaults(b *testing.B) {
	harness.Require(b, "faults under load", "redis-server", "nginx")
	list := shortFaults()
	if !testing.Short() {
		harness.Require(b, "faults under load", "cc", "prlimit")
		list = faults()
	}
	experiment := results.Begin(b, *resultsFile, "make bench-faults", "nginx", "redis-server")
	report := table{conditions: experiment.Conditions}

	for _, fault := range list {
		b.Run(fault.name, func(b *testing.B) {
			result := measure(b, fault)

			report.rows = append(report.rows, result)
			b.Log(result)
			outcome := result.outcome
			results.Record(b, results.Key(fault.name, "requests"), float64(outcome.requests))
			results.Record(b, results.Key(fault.name, "failed or lost"), float64(outcome.failed+outcome.lost))
			results.Record(b, results.Key(fault.name, "slowest, ms"), float64(outcome.stall.Milliseconds()))

			if len(result.problems) > 0 && !testing.Short() {
				b.Fail()
			}
		})
	}

	experiment.Publish(report.String())
}

// result is what a fault did to a cluster.
type result struct {
	fault    fault
	outcome  outcome
	recovery time.Duration // from the end of the fault until the cluster was healthy and no request failed
	problems []string      // guarantees that did not hold
}

// measure injects a fault into a new cluster under load.
func measure(tb testing.TB, f fault) result {
	tb.Helper()
	t := startTestbed(tb, f.needs)

	ctx, stop := context.WithCancel(tb.Context())
	var requests []request
	var load sync.WaitGroup
	load.Go(func() { requests = t.sendLoad(ctx, f.rate) })
	defer load.Wait()
	defer stop()
	r := result{fault: f}

	time.Sleep(loadBefore)
	began := time.Now()
	f.inject(t)
	injected := time.Now().Add(signalTime)
	if f.tookEffect != nil && !harness.Poll(effectTimeout, pollInterval, func() bool { return f.tookEffect(t) }) {
		r.problems = append(r.problems, "the fault took no effect")
	}

	time.Sleep(time.Until(began.Add(f.duration)))
	if f.undo != nil {
		f.undo(t)
	}
	ended := time.Now()
	if failure := t.slowFailure.Load(); failure != nil {
		r.problems = append(r.problems, *failure)
	}

	if !harness.Poll(recoveryTimeout, pollInterval, t.IsHealthy) {
		r.problems = append(r.problems, "not healthy after "+recoveryTimeout.String())
	}
	r.recovery = time.Since(ended)
	time.Sleep(loadAfter)
	stop()
	load.Wait()

	r.outcome = evaluate(requests, began, injected, f.guarantee)
	if r.outcome.succeeded == 0 {
		tb.Fatalf("none of %d requests succeeded; the first result: %+v", len(requests), requests[0])
	}
	r.recovery = max(r.recovery, r.outcome.lastFailure.Sub(ended))
	r.problems = append(r.problems, f.guarantee.violations(r.outcome)...)
	return r
}

// sendLoad sends requests to nginx until the context ends. A third is sent by two users, at twice the
// rate that their limit allows. A sixth are POSTs.
func (t *testbed) sendLoad(ctx context.Context, rate int) []request {
	rate = cmp.Or(*loadRate, rate, defaultRate)
	tokens := map[string]string{"ann": harness.Token(t.TB, "ann"), "bob": harness.Token(t.TB, "bob")}
	var wrong sync.Map // indexes of requests that got the response to another one
	responses := harness.Load{
		URLs:           []string{"http://" + t.Balancer.Addr},
		Rate:           rate,
		MaxInFlight:    8000,
		NewConnections: true, // the client would retry when a keep-alive connection breaks
		Prepare: func(i int, req *http.Request) {
			r := newRequest(i)
			req.URL.Path = "/free/" + r.id
			req.URL.RawQuery = fmt.Sprintf("delay_ms=%d", responseTime.Milliseconds())
			req.Header.Set("X-Request-Id", r.id)
			if t.needs.manyUsers {
				client := i % manyUsers
				req.Header.Set("X-Forwarded-For", fmt.Sprintf("10.0.%d.%d", client/256, client%256))
			}
			if r.user != "" {
				req.URL.Path = "/limited/" + r.id
				req.Header.Set("Authorization", "Bearer "+tokens[r.user])
			}
			req.Method = r.method
			if r.method == http.MethodPost {
				req.Body = io.NopCloser(strings.NewReader("order"))
				req.ContentLength = int64(len("order"))
			}
		},
		OnResponse: func(i int, resp *http.Response, body string) {
			id := newRequest(i).id
			hasWrongHeader := resp.StatusCode < 500 && resp.Header.Get("X-Request-Id") != id
			hasWrongBody := resp.StatusCode < 300 && !strings.Contains(body, id)
			if hasWrongHeader || hasWrongBody {
				wrong.Store(i, true)
			}
		},
	}.Run(ctx)

	requests := make([]request, len(responses))
	for i, result := range responses {
		requests[i] = newRequest(i)
		requests[i].Result = result
		_, requests[i].wrongResponse = wrong.Load(i)
		for _, upstream := range t.Upstreams {
			requests[i].arrivals += upstream.CountID(requests[i].id)
		}
	}
	return requests
}

// newRequest returns request i of the load. The kinds come in random order: nginx uses the nodes in
// turn, so each node would otherwise receive one kind only.
func newRequest(i int) request {
	r := request{id: fmt.Sprintf("request-%d.", i), method: http.MethodGet}
	switch rand.New(rand.NewPCG(uint64(i), 1)).IntN(6) {
	case 0:
		r.method = http.MethodPost
	case 1:
		r.user = "ann"
	case 2:
		r.user = "bob"
	}
	return r
}
