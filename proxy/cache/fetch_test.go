package cache_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// client sends a GET request in the background.
type client struct {
	disconnect context.CancelFunc
	done       chan struct{}
	outcome    cache.Outcome // valid after done is closed
	response   fasthttp.Response
	err        error
	took       time.Duration
}

func connect(g *gateway, headers ...string) *client {
	ctx, cancel := context.WithCancel(context.Background())
	c := &client{disconnect: cancel, done: make(chan struct{})}
	var r fasthttp.Request
	r.SetRequestURI("http://shop.example/")
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	go func() {
		defer close(c.done)
		began := time.Now()
		var result cache.Result
		result, c.err = g.respond(ctx, &r, &c.response)
		c.outcome = result.Outcome
		c.took = time.Since(began)
	}()
	return c
}

// count waits for all clients, and returns how many have each outcome.
func count(clients []*client) map[cache.Outcome]int {
	n := map[cache.Outcome]int{}
	for _, c := range clients {
		<-c.done
		if c.err != nil {
			n["error"]++
		} else {
			n[c.outcome]++
		}
	}
	return n
}

func connectMany(g *gateway, n int, headers ...string) []*client {
	clients := make([]*client, n)
	for i := range clients {
		clients[i] = connect(g, headers...)
		if i == 0 {
			synctest.Wait() // makes the order deterministic
		}
	}
	synctest.Wait()
	return clients
}

// slow is an upstream that needs a second for each response.
type slow struct {
	requests atomic.Int32
	header   atomic.Pointer[string] // Cache-Control
	err      atomic.Pointer[error]
}

func (s *slow) forward(_ *fasthttp.Request, resp *fasthttp.Response) error {
	s.requests.Add(1)
	time.Sleep(time.Second)
	if err := s.err.Load(); err != nil {
		return *err
	}
	if header := s.header.Load(); header != nil {
		resp.Header.Set("Cache-Control", *header)
	}
	resp.SetBodyString("body")
	return nil
}

func newSlow(cacheControl string) *slow {
	s := &slow{}
	s.header.Store(&cacheControl)
	return s
}

func TestOneRequestForManyClients(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := newSlow("max-age=60")
		g := newGateway(1<<20, upstream.forward)
		defer g.cache.Close()
		clients := connectMany(g, 1000)
		if n := count(clients); n[cache.Miss] != 1 || n[cache.Collapsed] != 999 || upstream.requests.Load() != 1 {
			t.Errorf("got %v with %d requests to the upstream", n, upstream.requests.Load())
		}
		for _, c := range clients {
			if string(c.response.Body()) != "body" {
				t.Fatalf("a client got %q", c.response.Body())
			}
		}
	})
}

func TestLeaderLeaves(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := newSlow("max-age=60")
		g := newGateway(1<<20, upstream.forward)
		defer g.cache.Close()
		clients := connectMany(g, 10)
		clients[0].disconnect()
		if n := count(clients); n["error"] != 1 || n[cache.Collapsed] != 9 || upstream.requests.Load() != 1 {
			t.Errorf("got %v with %d requests to the upstream", n, upstream.requests.Load())
		}
	})
}

// The fetch is aborted when no client needs it any more. A request that arrives at that moment is not affected.
func TestAllClientsLeave(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := newSlow("max-age=1")
		g := newGateway(1<<20, upstream.forward)
		g.policy.StaleIfError = time.Hour
		defer g.cache.Close()
		<-connect(g).done
		time.Sleep(5 * time.Second)
		var next *client
		g.abort = sync.OnceFunc(func() {
			next = connect(g)
			synctest.Wait()
		})
		clients := connectMany(g, 3)
		for _, c := range clients {
			c.disconnect()
		}
		if n := count(clients); n["error"] != 3 {
			t.Errorf("got %v", n)
		}
		<-next.done
		if next.outcome != cache.Miss || next.err != nil || upstream.requests.Load() != 3 {
			t.Errorf("the next client got a %s after %d requests (error %v)",
				next.outcome, upstream.requests.Load(), next.err)
		}
	})
}

// Requests for a response that cannot be shared are collapsed once, and not again. Without a lifetime, a response is
// for one client only: it may contain a token.
func TestResponseThatCannotBeShared(t *testing.T) {
	t.Parallel()
	for _, cacheControl := range []string{"private", "", "no-cache"} {
		t.Run(testutil.CaseName(cacheControl), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := newSlow(cacheControl)
				g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
					resp.Header.Set("Etag", `"a"`)
					return upstream.forward(r, resp)
				})
				if cacheControl == "" {
					g.forward = upstream.forward
					g.policy.StaleIfError = time.Hour
				}
				defer g.cache.Close()
				for i, want := range []time.Duration{2 * time.Second, time.Second} {
					clients := connectMany(g, 10)
					if n := count(clients); n[cache.Miss] != 10 || upstream.requests.Load() != int32(10*(i+1)) {
						t.Errorf("%q: got %v with %d requests to the upstream",
							cacheControl, n, upstream.requests.Load())
					}
					if clients[0].took != time.Second || clients[9].took != want {
						t.Errorf("%q, round %d: the leader has waited %s and the last one %s, want 1s and %s",
							cacheControl, i, clients[0].took, clients[9].took, want)
					}
				}
				cacheable := "max-age=60"
				upstream.header.Store(&cacheable)
				for range 2 { // the first response shows that the URL is cacheable now, the second one is stored
					<-connect(g).done
				}
				if last := connect(g); <-last.done == struct{}{} && last.outcome != cache.Hit {
					t.Errorf("%q: the response can be shared now, but got a %s", cacheControl, last.outcome)
				}
			})
		})
	}
}

// A user with a private response neither delays others, nor removes the public response.
func TestCredentialsAreSeparate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var public atomic.Int32
		g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=60")
			if len(r.Header.Peek("Cookie")) > 0 {
				time.Sleep(time.Hour)
				resp.SetBodyString("private")
				return nil
			}
			public.Add(1)
			resp.SetBodyString("public")
			return nil
		})
		defer g.cache.Close()
		user := connect(g, "Cookie", "a=b")
		synctest.Wait()
		for i, want := range []cache.Outcome{cache.Miss, cache.Hit} {
			guest := connect(g)
			<-guest.done
			if guest.outcome != want || guest.took != 0 || string(guest.response.Body()) != "public" {
				t.Errorf("guest %d got a %s after %s: %s", i, guest.outcome, guest.took, guest.response.Body())
			}
		}
		<-user.done
		if string(user.response.Body()) != "private" {
			t.Errorf("the user got %s", user.response.Body())
		}
		time.Sleep(time.Minute)
		guest := connect(g)
		<-guest.done
		if string(guest.response.Body()) != "public" || public.Load() != 2 {
			t.Errorf("afterwards, a guest got %s", guest.response.Body())
		}
	})
}

func TestUpstreamFailsForAllWhoWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := newSlow("max-age=60")
		failure := errors.New("connection refused")
		upstream.err.Store(&failure)
		g := newGateway(1<<20, upstream.forward)
		defer g.cache.Close()
		if n := count(connectMany(g, 10)); n["error"] != 10 || upstream.requests.Load() != 2 { // the waiters retry once
			t.Errorf("got %v with %d requests to the upstream", n, upstream.requests.Load())
		}
	})
}

// Otherwise, one client with too many connections could cause errors for all others.
func TestLeaderFailsBecauseOfItself(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := newSlow("max-age=60")
		g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			if err := upstream.forward(r, resp); err != nil || len(r.Header.Peek("X-Busy")) == 0 {
				return err
			}
			return errOfClient
		})
		defer g.cache.Close()
		busy := connect(g, "X-Busy", "1")
		synctest.Wait()
		n := count(connectMany(g, 10))
		if n[cache.Miss] != 1 || n[cache.Collapsed] != 9 || upstream.requests.Load() != 2 {
			t.Errorf("got %v with %d requests to the upstream", n, upstream.requests.Load())
		}
		<-busy.done
		if !errors.Is(busy.err, errOfClient) {
			t.Errorf("the leader got %v", busy.err)
		}
	})
}

// After the first failure, nobody waits for an upstream that hangs. The cache tries again in the background.
func TestUpstreamHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var requests atomic.Int32
		isBack := make(chan struct{})
		g := newGateway(1<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=60")
			if n := requests.Add(1); n > 1 {
				select {
				case <-isBack:
				case <-time.After(30 * time.Second):
					return errors.New("timed out")
				}
			}
			return nil
		})
		g.policy.StaleIfError = time.Hour
		defer g.cache.Close()
		<-connect(g).done
		time.Sleep(100 * time.Second)
		if n := count(connectMany(g, 100)); n[cache.Stale] != 100 || requests.Load() != 2 {
			t.Errorf("got %v with %d requests to the upstream", n, requests.Load())
		}
		for range 550 { // 55 s
			next := connect(g)
			<-next.done
			if next.outcome != cache.Stale || next.took != 0 {
				t.Fatalf("got a %s after %s, want a stale response at once", next.outcome, next.took)
			}
			time.Sleep(100 * time.Millisecond)
		}
		if n := requests.Load(); n < 3 || n > 5 {
			t.Errorf("the upstream got %d requests, want one every 30 s", n)
		}
		close(isBack)
		<-connect(g).done // it may cause the next request
		synctest.Wait()
		if next := connect(g); <-next.done == struct{}{} && next.outcome != cache.Hit {
			t.Errorf("the upstream is back, but got a %s", next.outcome)
		}
	})
}

// A client waits for a collapsed request no longer than its own timeout.
func TestClientsHaveATimeLimit(t *testing.T) {
	t.Parallel()
	for _, staleIfError := range []time.Duration{0, time.Hour} {
		t.Run(staleIfError.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var requests atomic.Int32
				g := newGateway(1<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
					if requests.Add(1) == 2 {
						time.Sleep(time.Hour)
					}
					resp.Header.Set("Cache-Control", "max-age=1")
					return nil
				})
				g.policy.StaleIfError = staleIfError
				defer g.cache.Close()
				<-connect(g).done
				time.Sleep(5 * time.Second)
				clients := connectMany(g, 2)
				want := cache.Miss
				if staleIfError > 0 {
					want = cache.Stale
				}
				second := clients[1]
				if <-second.done == struct{}{} && (second.took != time.Minute || second.outcome != want) {
					t.Errorf("the second client got a %s after %s, want a %s after a minute",
						second.outcome, second.took, want)
				}
				<-clients[0].done
			})
		})
	}
}

// Each variant is requested once, although the first response tells the cache what the variants are.
func TestClientsWithDifferentVariants(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var requests atomic.Int32
		g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			requests.Add(1)
			language := string(r.Header.Peek("Accept-Language"))
			time.Sleep(time.Second)
			resp.Header.Set("Cache-Control", "max-age=60")
			resp.Header.Set("Vary", "Accept-Language")
			resp.SetBodyString(language)
			return nil
		})
		defer g.cache.Close()
		clients := map[*client]string{}
		for range 10 {
			for _, language := range []string{"de", "en", "fr"} {
				clients[connect(g, "Accept-Language", language)] = language
			}
		}
		for c, want := range clients {
			<-c.done
			if string(c.response.Body()) != want {
				t.Errorf("got the language %s, want %s", c.response.Body(), want)
			}
		}
		if requests.Load() != 3 {
			t.Errorf("the upstream got %d requests, want 3", requests.Load())
		}
	})
}

// A client whose requests fail cannot remove the response for others.
func TestFailedRequestsRemoveNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := &script{responses: []string{"200 OK\nCache-Control: max-age=1", "431 Too Large", ""}}
		g := newGateway(1<<20, upstream.forward)
		g.policy.StaleIfError = time.Hour
		defer g.cache.Close()
		_, _, _ = send(t, g, "GET")
		time.Sleep(5 * time.Second)
		if _, resp, _ := send(t, g, "GET\nX-Large: 1"); resp.StatusCode() != 431 {
			t.Errorf("got status %d, want 431", resp.StatusCode())
		}
		if outcome, _, err := send(t, g, "GET"); outcome != cache.Stale {
			t.Errorf("the upstream is down, and another client got a %s (error %v), want the stale response",
				outcome, err)
		}
	})
}

type panicFetch struct{ send func() }

func (f panicFetch) Fetch(cache.InterimSender) error { f.send(); return nil }
func (panicFetch) Cancel()                           {}

type panicReader struct{}

func (panicReader) Read([]byte) (int, error) { panic("in the body") }

// The fetch has a goroutine of its own, where a panic would end the process.
func TestPanicInFetchIsAnError(t *testing.T) {
	t.Parallel()
	for _, isInBody := range []bool{false, true} {
		t.Run(fmt.Sprint("in the body ", isInBody), func(t *testing.T) {
			c := cache.New(cache.Options{MaxBytes: 1 << 30, IsClientError: func(error) bool { return false }})
			req := &cache.Request{
				HTTP:    &fasthttp.Request{},
				Path:    "/",
				Policy:  &cache.Policy{MaxBody: 1 << 20},
				MaxWait: time.Minute,
			}
			req.NewFetcher = func(_ *fasthttp.Request, resp *fasthttp.Response, _ bool) cache.Fetcher {
				return panicFetch{func() {
					if !isInBody {
						panic("before the response")
					}
					resp.Header.Set("Cache-Control", "max-age=60")
					resp.SetBodyStream(panicReader{}, 100_000)
				}}
			}
			var resp fasthttp.Response
			c.Lookup(req, &resp)
			err := c.Fetch(t.Context(), req, &resp).Err
			if err == nil {
				_, err = io.ReadAll(resp.BodyStream())
			}
			if !errors.Is(err, panics.ErrPanic) {
				t.Errorf("in the body %t: got %v, want a panic as an error", isInBody, err)
			}
			c.Close()
		})
	}
}
