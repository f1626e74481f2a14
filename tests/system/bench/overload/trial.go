//go:build linux

package main

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const (
	lightCallers = 9
	calmSeconds  = 5 // before and after a scenario
)

// trial is one scenario with one setup.
type trial struct {
	scenario
	setup setup

	backends []*backend
	servers  []*httptest.Server // of the backends
	proxies  []*benchenv.Proxy
	clients  []*client // of the proxies

	light, heavy []string // a request of each user
	requests     sync.WaitGroup

	responses []*response // during the scenario
	stats     stats
}

// response is the outcome of a request.
type response struct {
	isLight bool
	status  int           // 0: the client has given up
	due     time.Duration // since the load began
	lag     time.Duration // from then until the request was sent
	took    time.Duration // from then until the response
}

func (t *trial) String() string { return t.name + ": " + t.setup.name }

// start returns when each proxy has forwarded a request.
func (t *trial) start(tb testing.TB, env *benchenv.Env) {
	for user := range lightCallers {
		t.light = append(t.light, requestHead(tb, cmp.Or(t.lightPath, "/api/x"), 1+user))
	}
	for user := range max(t.heavyUsers, 1) {
		t.heavy = append(t.heavy, requestHead(tb, "/api/x", 1+lightCallers+user))
	}
	size := workers
	if t.isRoomy {
		size = 500
	}
	t.backends = []*backend{newBackend(size)}
	if t.isBalanced {
		t.backends = append(t.backends, newBackend(size), newBackend(size))
	}
	var addrs []string
	for _, b := range t.backends {
		server := httptest.NewServer(b)
		t.servers, addrs = append(t.servers, server), append(addrs, server.Listener.Addr().String())
	}
	t.proxies = t.setup.start(tb, env, addrs)
	for _, p := range t.proxies {
		c := &client{addr: p.Addr, idle: make(chan net.Conn, 100)}
		t.clients = append(t.clients, c)
		testutil.Eventually(tb, t.String()+" forwards a request", func() bool {
			return c.get(t.light[0], time.Now().Add(defaultPatience)) == http.StatusOK
		})
	}
}

func (t *trial) stop() {
	for i, p := range t.proxies {
		p.Kill()
		t.clients[i].close()
	}
	for _, s := range t.servers {
		s.Close()
	}
}

func (t *trial) run(ctx context.Context) {
	calmRate := capacity / 2
	first := t.backends[0]
	length := duration(t.seconds)
	if t.isRoomy || t.isBalanced {
		calmRate = t.rate
	}
	t.send(ctx, calmRate, duration(calmSeconds))

	first.work.Store(int64(float64(meanWork) * max(t.slowdown, 1)))
	first.fails.Store(t.fails)
	t.send(ctx, t.rate, duration(t.leadIn))

	first.requests.Store(0)
	t.responses = t.send(ctx, t.rate, length)
	toFirst := int(first.requests.Load())

	first.work.Store(int64(meanWork))
	first.fails.Store(false)
	afterwards := t.send(ctx, calmRate, duration(calmSeconds))
	t.requests.Wait()
	t.stats = summarize(t.responses, afterwards, length)
	t.stats.share = percent(toFirst, len(t.responses))
}

// send sends requests at random times, however many are in progress (an open loop). The responses are complete when
// t.requests is done.
func (t *trial) send(ctx context.Context, rate float64, length time.Duration) []*response {
	times := make([]time.Duration, int(rate*length.Seconds()))
	random := rand.New(rand.NewPCG(*seed, 0))
	for i := range times {
		times[i] = time.Duration(random.Int64N(int64(length)))
	}
	slices.Sort(times)

	var responses []*response
	began := time.Now()
	for i, due := range times {
		if !harness.Sleep(ctx, due-time.Since(began)) {
			break
		}
		r := &response{due: due}
		users := t.heavy
		r.isLight = random.Float64() < cmp.Or(t.lightRate, 90)/rate
		if r.isLight {
			users = t.light
		}
		responses = append(responses, r)
		head := users[random.IntN(len(users))]
		t.requests.Go(func() {
			sent := time.Now()
			r.status = t.clients[i%nodes].get(head, sent.Add(cmp.Or(t.patience, defaultPatience)))
			r.lag = sent.Sub(began) - due
			r.took = time.Since(sent)
		})
	}
	return responses
}

// duration returns the length of a period, which -quick shortens.
func duration(seconds float64) time.Duration {
	if *quick {
		seconds /= 80
	}
	return time.Duration(seconds * float64(time.Second))
}
