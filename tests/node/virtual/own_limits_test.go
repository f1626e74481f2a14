package virtual

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// loginService is an authorization service. It takes 50 ms, or as long as a URL such as /?delay=1s asks for.
type loginService struct {
	onPage atomic.Pointer[http.HandlerFunc] // answers the question about /page; nil allows it
}

func (s *loginService) serve(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Connection", "close") // so that each call needs a socket

	uri := r.Header.Get("X-Forwarded-Uri")
	delay := 50 * time.Millisecond
	if _, text, found := strings.Cut(uri, "delay="); found {
		delay, _ = time.ParseDuration(text)
	}
	time.Sleep(delay)

	if answer := s.onPage.Load(); answer != nil && uri == "/page" {
		(*answer)(w, r)
	}
}

func (s *loginService) answerPageWith(answer http.HandlerFunc) { s.onPage.Store(&answer) }

func status(code int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
}

// logout is a test in which Ann has opened /page a minute ago, and has since logged out.
type logout struct {
	*gateway

	service *loginService
}

// openPage sends Ann's request for /page, and returns the status.
func (l *logout) openPage() int { return l.get("/page", "X-Forwarded-For", "10.0.0.1") }

// occupy starts 256 calls, which is all that one address may have, from each of the addresses from 10.0.0.first to
// 10.0.0.last. The service needs the delay for each.
func (l *logout) occupy(first, last int, delay string) {
	client := l.client(overHTTP2)
	for address := first; address <= last; address++ {
		for range 256 {
			req, _ := http.NewRequestWithContext(l.Context(), http.MethodGet, "http://a/?delay="+delay, nil)
			req.Header.Set("X-Forwarded-For", fmt.Sprint("10.0.0.", address))
			go func() {
				if resp, err := client.Do(req); err == nil {
					_ = resp.Body.Close()
				}
			}()
			synctest.Wait()
		}
	}
}

// failOnce lets one revalidation of Ann's answer fail with a 500. The service then answers somebody else.
func (l *logout) failOnce() {
	l.service.answerPageWith(status(http.StatusInternalServerError))
	l.openPage()

	l.service.answerPageWith(status(http.StatusUnauthorized))
	l.get("/other")
}

// A stale answer lets Ann in after her logout. That is the price of stale_if_error_s while the service is down. But she
// must not get it by running into a limit of the gateway.
func TestOnlyAnOutageBringsBackAStaleAuthorization(t *testing.T) {
	const config = `
server: {trusted_proxies: [127.0.0.1]}
log: {access: "off"}
forward_auth: {url: "http://192.0.2.9/check", timeout_ms: 200, ttl_s: 1, stale_if_error_s: 3600}
routes: [{path: "/*", respond: {}}]
`
	tests := []struct {
		name       string
		prepare    func(*logout)
		wantStatus int
	}{
		{
			name:       "the service is asked",
			prepare:    func(*logout) {},
			wantStatus: 401,
		},
		{
			name:       "the service responds with 500",
			prepare:    func(l *logout) { l.service.answerPageWith(status(http.StatusInternalServerError)) },
			wantStatus: 200,
		},
		{
			name:       "the service hangs",
			prepare:    func(l *logout) { l.service.answerPageWith(hang) },
			wantStatus: 200,
		},
		{
			name:       "the service refuses connections",
			prepare:    func(l *logout) { l.dialErr.Store(new(syscall.ECONNREFUSED)) },
			wantStatus: 200,
		},
		{
			name: "the service's breaker is open",
			prepare: func(l *logout) {
				l.dialErr.Store(new(syscall.ECONNREFUSED))
				for range 100 {
					go l.get("/other")
				}
				synctest.Wait()
			},
			wantStatus: 200,
		},
		{
			// Her own call gets no connection, but the latest call that has ended has timed out.
			name: "the service hangs, and many users keep all connections busy",
			prepare: func(l *logout) {
				l.get("/?delay=500ms")
				l.occupy(2, 5, "500ms")
			},
			wantStatus: 200,
		},

		{
			name:       "she uses all her connections",
			prepare:    func(l *logout) { l.occupy(1, 1, "190ms") },
			wantStatus: 429,
		},
		{
			name: "she uses all her connections after a real failure",
			prepare: func(l *logout) {
				l.failOnce()
				l.occupy(1, 1, "190ms")
			},
			wantStatus: 429,
		},
		{
			name:       "four addresses use all connections",
			prepare:    func(l *logout) { l.occupy(2, 5, "190ms") },
			wantStatus: 503,
		},
		{
			name: "four addresses use all connections after a real failure",
			prepare: func(l *logout) {
				l.failOnce()
				l.occupy(2, 5, "190ms")
			},
			wantStatus: 503,
		},
		{
			name: "four addresses use all connections long after a timeout",
			prepare: func(l *logout) {
				l.get("/?delay=500ms")
				time.Sleep(time.Minute)
				l.occupy(2, 5, "190ms")
			},
			wantStatus: 503,
		},
		{
			name: "four addresses use all connections after a timeout during which others were served",
			prepare: func(l *logout) {
				go l.get("/other")
				l.get("/?delay=500ms")
				l.occupy(2, 5, "190ms")
			},
			wantStatus: 503,
		},
		{
			name: "four addresses use all connections right after a 500",
			prepare: func(l *logout) {
				l.service.answerPageWith(status(http.StatusInternalServerError))
				l.get("/page", "X-Forwarded-For", "10.0.0.9")
				l.occupy(2, 5, "190ms")
			},
			wantStatus: 503,
		},
		{
			name: "she sends two requests at once after a real failure",
			prepare: func(l *logout) {
				l.failOnce()
				go l.openPage()
				synctest.Wait()
			},
			wantStatus: 401,
		},
		{
			// Her call waits for 90 ms and then takes 150 ms. Without the queue, it would have met timeout_ms.
			name: "the queue for a connection uses up the timeout",
			prepare: func(l *logout) {
				l.service.answerPageWith(func(w http.ResponseWriter, _ *http.Request) {
					time.Sleep(100 * time.Millisecond)
					w.WriteHeader(http.StatusUnauthorized)
				})
				l.occupy(2, 5, "90ms")
			},
			wantStatus: 503,
		},
		{
			name: "the call times out while the node is short of CPU",
			prepare: func(l *logout) {
				l.lag.Store(int64(time.Second))
				l.service.answerPageWith(hang)
			},
			wantStatus: 503,
		},
		{
			name: "four addresses use all connections after a timeout that the node's lag explains",
			prepare: func(l *logout) {
				l.lag.Store(int64(time.Second))
				l.get("/?delay=500ms")
				l.occupy(2, 5, "500ms")
			},
			wantStatus: 503,
		},
		{
			name:       "the node has no file descriptor left",
			prepare:    func(l *logout) { l.dialErr.Store(new(syscall.EMFILE)) },
			wantStatus: 503,
		},
		{
			name:       "the node has no local port left",
			prepare:    func(l *logout) { l.dialErr.Store(new(syscall.EADDRNOTAVAIL)) },
			wantStatus: 503,
		},
		{
			name: "the login page is too large for the gateway",
			prepare: func(l *logout) {
				l.service.answerPageWith(func(w http.ResponseWriter, _ *http.Request) {
					w.WriteHeader(http.StatusUnauthorized)
					_, _ = io.WriteString(w, strings.Repeat("x", 2<<20))
				})
			},
			wantStatus: 503,
		},
		{
			name: "the redirect to the login page is too long for the gateway",
			prepare: func(l *logout) {
				l.service.answerPageWith(func(w http.ResponseWriter, _ *http.Request) {
					w.Header().Set("Location", "/login?back="+strings.Repeat("x", 1<<20))
					w.WriteHeader(http.StatusFound)
				})
			},
			wantStatus: 503,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			service := &loginService{}
			inBubble(t, service.serve, func(b *bubble) {
				ann := &logout{gateway: b.start(config), service: service}
				if got := ann.openPage(); got != 200 {
					b.Fatalf("before the logout: got status %d, want 200", got)
				}
				service.answerPageWith(status(http.StatusUnauthorized))
				time.Sleep(time.Minute)

				test.prepare(ann)

				if got := ann.openPage(); got != test.wantStatus {
					b.Errorf("after the logout: got status %d, want %d", got, test.wantStatus)
				}
				time.Sleep(time.Second) // until the other requests have ended
			})
		})
	}
}

// bodyOf returns the body of the response to a GET.
func (g *gateway) bodyOf(path string) string {
	g.Helper()
	resp, err := g.client(overHTTP1).Get("http://a" + path)
	g.must(err)
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	g.must(err)
	return string(body)
}

// A request that gets no connection can have a stale response instead of a 503, because that grants no access. But the
// upstream has not failed, so it gets the next request.
func TestFullPoolServesAStaleResponseOnlyWhileItIsFull(t *testing.T) {
	var version atomic.Int64
	upstream := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			time.Sleep(time.Second)
			return
		}
		w.Header().Set("Cache-Control", "max-age=1")
		_, _ = io.WriteString(w, strconv.FormatInt(version.Add(1), 10))
	}
	inBubble(t, upstream, func(b *bubble) {
		g := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    connections: {max: 1, max_per_client: 2}
    cache: {stale_if_error_s: 3600}`)
		g.bodyOf("/page")
		time.Sleep(time.Minute)

		go g.get("/slow")
		synctest.Wait()
		if got := g.bodyOf("/page"); got != "1" {
			b.Errorf("while the pool is full: got %q, want the stale version 1", got)
		}

		time.Sleep(time.Second)
		if got := g.bodyOf("/page"); got != "2" {
			b.Errorf("afterwards: got %q, want version 2", got)
		}
	})
}

// The primary's connections are full while it hangs too, so a retry at the backup is welcome. But it has not failed.
func TestFullPoolSendsOnlyTheWaitingRequestsToTheBackup(t *testing.T) {
	upstream := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			time.Sleep(10 * time.Second)
		}
		_, _ = io.WriteString(w, r.Host)
	}
	inBubble(t, upstream, func(b *bubble) {
		g := b.start(`
routes:
  - path: "/*"
    upstreams: [{url: "http://192.0.2.1"}, {url: "http://192.0.2.2", backup: true}]
    connections: {max: 1, max_per_client: 2}
    retry: {attempts: 1}
    breaker: {failures: 1, open_ms: 600000}`)

		go g.get("/slow")
		synctest.Wait()
		for range 20 {
			if got := g.bodyOf("/"); got != "192.0.2.2" {
				b.Fatalf("while the primary is full: got %q, want the backup", got)
			}
		}

		time.Sleep(10 * time.Second)
		if got := g.bodyOf("/"); got != "192.0.2.1" {
			b.Errorf("afterwards: got %q, want the primary", got)
		}
	})
}

// A backend's health is shared with the other nodes, which have sockets.
func TestHealthCheckWithoutASocketIsNoFailure(t *testing.T) {
	tests := []struct {
		dialErr       syscall.Errno
		duration      time.Duration
		wantUnhealthy bool
	}{
		{dialErr: syscall.EMFILE, duration: 5 * time.Minute, wantUnhealthy: false},
		{dialErr: syscall.EADDRNOTAVAIL, duration: time.Minute, wantUnhealthy: false},
		{dialErr: syscall.EADDRNOTAVAIL, duration: 5 * time.Minute, wantUnhealthy: true}, // the address is unreachable
		{dialErr: syscall.ECONNREFUSED, duration: time.Minute, wantUnhealthy: true},
	}
	for _, test := range tests {
		t.Run(fmt.Sprint(test.dialErr, " for ", test.duration), func(t *testing.T) {
			inBubble(t, respondOK, func(b *bubble) {
				g := b.start(`routes: [{path: "/*", upstream: "${UPSTREAM}", health_check: {path: /health}}]`)

				b.dialErr.Store(&test.dialErr)
				time.Sleep(test.duration)

				if got := g.log.Line(`"healthy":false`) != ""; got != test.wantUnhealthy {
					b.Errorf("the backend is unhealthy: %t, want %t", got, test.wantUnhealthy)
				}
			})
		})
	}
}
