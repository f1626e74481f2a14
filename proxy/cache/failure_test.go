package cache_test

import (
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// Clients wait as long as the upstream may take. So their second wait ends a moment before the second request fails.
func TestUpstreamHangsWithoutAStoredResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var requests atomic.Int32
		g := newGateway(1<<20, func(*fasthttp.Request, *fasthttp.Response) error {
			requests.Add(1)
			time.Sleep(time.Minute + time.Millisecond)
			return errors.New("timed out")
		})
		defer g.cache.Close()
		all := connectMany(g, 1)
		time.Sleep(time.Second)
		for range 100 {
			all = append(all, connectMany(g, 1)...)
		}
		count(all)
		var longest time.Duration
		for _, c := range all {
			longest = max(longest, c.took)
		}
		if requests.Load() > 2 || longest > 2*time.Minute {
			t.Errorf("got %d requests to the upstream, and a wait of %s; want two requests, and two timeouts at most",
				requests.Load(), longest)
		}
	})
}

func TestStaleResponsesEndWhenTheUpstreamResponds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("public, max-age=1")
		defer g.cache.Close()
		forward := g.forward
		g.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
			if len(r.Header.Peek("Hang")) > 0 {
				time.Sleep(2 * time.Minute)
				return errors.New("timed out")
			}
			return forward(r, resp)
		}
		_, _, _ = send(t, g, "GET\nAuthorization: a")
		time.Sleep(time.Second)
		_, _, _ = send(t, g, "GET\nAuthorization: a\nHang: 1")
		stale := 0
		for range 200 {
			_, resp, _ := send(t, g, "GET\nAuthorization: revoked\nRespond: 401 Unauthorized")
			if resp.StatusCode() == 200 {
				stale++
			}
			time.Sleep(time.Second)
		}
		if stale > 1 {
			t.Errorf("stale 200 for %d s, although the upstream answers each request with 401", stale)
		}
	})
}

// Otherwise, one client that exceeds its own limits could make the cache serve stale responses to everybody.
func TestErrorOfAClientDoesNotMarkTheUpstreamAsFailing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		version := "old"
		g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			if len(r.Header.Peek("X-Busy")) > 0 {
				time.Sleep(10 * time.Second) // waits for a connection
				return errOfClient
			}
			resp.Header.Set("Cache-Control", "max-age=1, stale-if-error=3600")
			resp.SetBodyString(version)
			return nil
		})
		defer g.cache.Close()
		sendAndWait(t, g, "GET")
		time.Sleep(2 * time.Second)
		version = "new"

		busy := connect(g, "X-Busy", "1")
		<-busy.done
		if !errors.Is(busy.err, errOfClient) {
			t.Fatalf("the busy client got %v, want its own error", busy.err)
		}

		if outcome, resp := sendAndWait(t, g, "GET"); string(resp.Body()) != "new" {
			t.Errorf("the next client got %q (%s), want the new response", resp.Body(), outcome)
		}
	})
}

// The users cannot be served the response that is stored for anonymous visitors.
func TestUsersWithErrorsAreCollapsedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			switch string(r.Header.Peek("Cookie")) {
			case "slow":
				time.Sleep(30 * time.Second)
				return errors.New("timed out")
			case "other":
				resp.SetStatusCode(403)
			}
			return nil // no Cache-Control
		})
		g.policy.StaleIfError = time.Hour
		defer g.cache.Close()
		_, _, _ = send(t, g, "GET")
		for round := range 3 {
			slow := connectMany(g, 1, "Cookie", "slow")
			other := connect(g, "Cookie", "other")
			<-other.done
			if round > 0 && other.took > 0 {
				t.Errorf("round %d: another user waited %s", round, other.took)
			}
			count(slow)
		}
	})
}

// Somebody is always waiting, so the request to the upstream is never aborted.
func TestHangOfABusyResponseIsNoticed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		g := newGateway(1<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
			if hangs.Load() {
				time.Sleep(55 * time.Second)
				return errors.New("timed out")
			}
			resp.Header.Set("Cache-Control", "max-age=1")
			return nil
		})
		g.policy.StaleIfError = time.Hour
		defer g.cache.Close()
		_, _, _ = send(t, g, "GET")
		time.Sleep(time.Second)
		hangs.Store(true)
		var all []*client
		for range 40 {
			c := connectMany(g, 1)[0]
			time.AfterFunc(10*time.Second, c.disconnect)
			all = append(all, c)
			time.Sleep(time.Second)
		}
		if n := count(all); n["error"] > 11 {
			t.Errorf("one visitor per second, each gives up after 10 s: %v", n)
		}
		time.Sleep(5 * time.Minute)
	})
}

func TestExpiredResponseHidesNoError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("max-age=1|Vary: Accept-Language")
		defer g.cache.Close()
		_, _, _ = send(t, g, "GET")
		time.Sleep(2 * time.Hour)
		misses := 0
		for range 100 {
			o, _, _ := send(t, g, "GET\nRespond: 503 Service Unavailable|Cache-Control: max-age=600")
			if o != cache.Hit {
				misses++
			}
		}
		if misses != 1 {
			t.Errorf("%d upstream requests for an error with max-age=600", misses)
		}
	})
}

func TestEndlessStreamsLeaveMemoryForResponses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var writers []*io.PipeWriter
		g := newGateway(4<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			if string(r.URI().Path()) == "/page" {
				resp.Header.Set("Cache-Control", "max-age=60")
				resp.SetBodyStream(strings.NewReader(strings.Repeat("a", 100_000)), 100_000)
				return nil
			}
			from, to := io.Pipe()
			writers = append(writers, to)
			go func() { _, _ = io.WriteString(to, "{}\n") }()
			resp.Header.SetContentType("application/json")
			resp.SetBodyStream(from, -1)
			return nil
		})
		g.policy.StaleIfError = time.Hour
		defer g.cache.Close()
		var open []*fasthttp.Response
		for range 20 {
			_, resp, _ := send(t, g, "GET /watch")
			open = append(open, resp)
			synctest.Wait()
		}
		_, page, _ := send(t, g, "GET /page")
		if status := string(page.Header.Peek("Cache-Status")); !strings.Contains(status, "stored") {
			t.Errorf("with 20 open streams, a response gets %s", status)
		}
		_ = page.Body()
		for _, w := range writers {
			_ = w.Close()
		}
		for _, r := range open {
			_ = r.Body()
		}
	})
}

func TestVisitorsTryTogetherAfterTheErrorStatusOfOneClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("max-age=60")
		defer g.cache.Close()
		requests := delayUpstream(g)
		count(connectMany(g, 1))
		time.Sleep(time.Minute)
		connectMany(g, 1, "Respond", "400 Bad Request")
		requests.Store(0)
		count(connectMany(g, 100))
		if requests.Load() != 1 {
			t.Errorf("%d upstream requests for 100 visitors", requests.Load())
		}
	})
}

// The upstream sends the start of the response, as streaming renderers do. Then it hangs for a while and closes the
// connection.
func TestUpstreamFailsInTheBody(t *testing.T) {
	t.Parallel()
	for _, pause := range []time.Duration{0, 50 * time.Second, 5 * time.Minute} {
		t.Run(pause.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var requests atomic.Int32
				g := newGateway(4<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
					resp.Header.Set("Cache-Control", "max-age=1")
					if requests.Add(1) > 1 {
						from, to := io.Pipe()
						time.AfterFunc(pause, func() { to.CloseWithError(errors.New("connection reset")) })
						resp.SetBodyStream(from, -1)
					}
					return nil
				})
				g.policy.StaleIfError = time.Hour
				defer g.cache.Close()
				_, _, _ = send(t, g, "GET")
				var all []*client
				for range byte(100) {
					time.Sleep(2 * time.Second)
					all = append(all, connectMany(g, 1)...)
				}
				if n := count(all); n[cache.Stale] != 99 || all[99].took > 0 {
					t.Errorf("pause of %s: got %v, and the last client waited %s; "+
						"want the stored response for all but the first",
						pause, n, all[99].took)
				}
				time.Sleep(time.Hour) // until the upstream has given up
			})
		})
	}
}

// The application hangs, but the server in front of it still refuses a bad request at once.
func TestQuickErrorHidesNoHang(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := hangsForOne("public, max-age=1")
		defer g.cache.Close()
		forward := g.forward
		g.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
			if len(r.Header.Peek("Origin")) > 0 {
				resp.SetStatusCode(400)
				resp.Header.SetBytesV("Cache-Control", r.Header.Peek("Respond"))
				return nil
			}
			return forward(r, resp)
		}
		count(connectMany(g, 1))
		time.Sleep(time.Second)
		count(connectMany(g, 1, "Cookie", "slow"))
		count(connectMany(g, 1, "Cookie", "bad", "Origin", "https://evil.example"))
		count(connectMany(g, 1, "Cookie", "bad", "Origin", "https://evil.example", "Respond", "public, max-age=60"))
		next := connectMany(g, 1, "Cookie", "slow")
		count(next)
		if next[0].took > 0 {
			t.Errorf("the next visitor waited %s", next[0].took)
		}
		time.Sleep(time.Minute) // until the upstream has given up
	})
}

// The leader's request fails. The second one succeeds, but its body takes longer than the other clients wait.
func TestSlowBodyAfterTheErrorOfOneClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(4<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			time.Sleep(time.Second)
			if len(r.Header.Peek("Bad")) > 0 {
				return errors.New("connection reset")
			}
			resp.Header.Set("Cache-Control", "max-age=600")
			from, to := io.Pipe()
			time.AfterFunc(70*time.Second, func() { _ = to.Close() })
			resp.SetBodyStream(from, -1)
			return nil
		})
		defer g.cache.Close()
		connectMany(g, 1, "Bad", "1")
		if n := count(append(connectMany(g, 1), connectMany(g, 1)...)); n["error"] > 0 {
			t.Errorf("visitors got %v", n)
		}
	})
}

// The request to the upstream may be the probe of a circuit breaker.
func TestNobodyWaitsForAFailingUpstream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := hangsForOne("public, max-age=1")
		defer g.cache.Close()
		<-connect(g).done
		time.Sleep(time.Second)
		g.isUpstreamFailing = true
		visitor := connect(g, "Cookie", "slow")
		<-visitor.done
		if visitor.outcome != cache.Stale || visitor.took > 0 {
			t.Errorf("got a %s after %s, want a stale response at once", visitor.outcome, visitor.took)
		}
		time.Sleep(time.Minute) // until the upstream has given up
	})
}
