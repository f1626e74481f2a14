package proxy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These tests check what one client can do to the others.

// longRedirect returns a response whose Location is "/?" and a query of the given size.
func longRedirect(queryBytes int) string {
	return "HTTP/1.1 302 X\r\nContent-Length: 0\r\nLocation: /?" + strings.Repeat("a", queryBytes) + "\r\n\r\n"
}

// Upstreams repeat what clients send, for example in redirects. So a client can provoke a header that is too large.
func TestLargeResponseHeaderDoesNotOpenBreaker(t *testing.T) {
	t.Parallel()
	queryBytes := 0
	upstream := startUpstream(t, func(int, string) string { return longRedirect(queryBytes) })
	route := newTestRoute(t, upstream.url)

	// Headers below the limit of 256 KiB pass.
	for _, queryBytes = range []int{10 << 10, 20 << 10, 200 << 10} {
		exchange := newExchange(t, get("/"))
		forward(t, route, exchange)
		if got, want := len(exchange.Response.Header.Peek("Location")), len("/?")+queryBytes; got != want {
			t.Errorf("Location has %d bytes, want %d", got, want)
		}
	}

	// Larger ones fail, twice as often as the five times that open a breaker. This needs a new proxy, because the
	// successes above would excuse any failure for 5 s.
	proxy := newTestProxy(t, pool.Options{})
	route = newRoute(proxy, upstream.url)
	queryBytes = transport.MaxResponseHeader
	for range 10 {
		if _, err := tryGet(t, route, "/"); !errors.Is(err, ErrUpstream) {
			t.Errorf("got %v, want an upstream error", err)
		}
	}
	checkBreaker(t, proxy, "closed")
}

// slowBody sends one byte and then waits until the upstream has closed the connection.
type slowBody struct {
	sent   bool
	closed func() bool
	t      *testing.T
}

func (s *slowBody) Read(p []byte) (int, error) {
	if !s.sent {
		s.sent = true
		return copy(p, "x"), nil
	}
	testutil.Eventually(s.t, "the upstream has closed the connection", s.closed)
	return copy(p, "x"), io.EOF
}

// Upstreams close connections on which a body arrives too slowly. That is the client's fault.
func TestSlowUploadsDoNotOpenBreaker(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(hangUp)) // as soon as it has the header
	proxy := newTestProxy(t, pool.Options{})
	route := newRoute(proxy, upstream.url)

	for i := range 10 { // five failures would open the breaker
		hasHungUp := func() bool { return len(upstream.received()) > i }
		exchange := newExchange(t, request("POST", "/", "Content-Length: 0"))
		exchange.Request.SetBodyStream(&slowBody{t: t, closed: hasHungUp}, unknownLength)
		if _, err := route.Forward(t.Context(), exchange); !errors.Is(err, ErrUpstream) {
			t.Errorf("got %v, want an upstream error", err)
		}
	}

	checkBreaker(t, proxy, "closed")
}

// A retry that begins just before the deadline proves nothing about the backend. A timeout counts only if its attempt
// had at least a tenth of timeout_ms (minTimeFraction), which is 105 ms here.
func TestTimeoutOfLateRetryDoesNotCount(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The first try fails and delays the retry by 1 s. The retry hangs, and has only 50 ms left.
		upstream := newMemoryUpstream(func(n int, _ string) string {
			if n == 1 {
				return "HTTP/1.1 503 X\r\nContent-Length: 0\r\nRetry-After: 1\r\n\r\n"
			}
			time.Sleep(time.Hour)
			return hangUp
		})
		proxy := newProxy(pool.Options{Dial: upstream.dial, Rand: fixedRand(0)})
		defer closeAndWait(proxy)
		defer time.Sleep(2 * time.Hour) // until the upstream has finished
		route := newRoute(proxy, upstream.url, withRetries(1), withTimeoutMS(1050), withBreakerFailures(2))

		_, err := tryGet(t, route, "/")

		if !errors.Is(err, ErrTimeout) {
			t.Errorf("got %v, want a timeout", err)
		}
		checkBreaker(t, proxy, "closed") // the timeout would have been the second failure
	})
}

// A gRPC client chooses its own deadline. Requests that exceed it must not open the breaker, even without other
// traffic.
func TestTimeLimitOfTheClientDoesNotOpenBreaker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := newMemoryUpstream(func(int, string) string {
			time.Sleep(time.Second)
			return okResponse
		})
		proxy := newProxy(pool.Options{Dial: upstream.dial})
		defer closeAndWait(proxy)
		route := newRoute(proxy, upstream.url, withTimeoutMS(2000), withBreakerFailures(2))

		// 900 ms is less than the upstream needs, but more than the tenth of timeout_ms below which no timeout counts.
		// Two of these five would open the breaker if they counted.
		for range 5 {
			ctx, cancel := context.WithTimeout(t.Context(), 900*time.Millisecond)
			if _, err := route.Forward(ctx, newExchange(t, get("/"))); !errors.Is(err, ErrTimeout) {
				t.Errorf("got %v, want a timeout", err)
			}
			cancel()
		}

		checkBreaker(t, proxy, "closed")
	})
}

// One client can exhaust the gateway's file descriptors or local ports. That is not an upstream failure.
func TestLackOfDescriptorsOrPortsDoesNotOpenBreaker(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name           string
		firstDialWorks bool
		dialErr        error // of all other dials
		wantBreaker    string
	}{
		{name: "no file descriptor is left", dialErr: syscall.EMFILE, wantBreaker: "closed"},
		{name: "no local port is left", firstDialWorks: true, dialErr: syscall.EADDRNOTAVAIL, wantBreaker: "closed"},
		// If no dial has ever worked, the same error means that this machine has no address to reach the upstream from.
		{name: "the upstream is unreachable", dialErr: syscall.EADDRNOTAVAIL, wantBreaker: "open"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			// The upstream closes each connection, so that every request has to dial.
			upstream := startUpstream(t, always("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"))
			dials := 0
			dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
				dials++
				if dials == 1 && test.firstDialWorks {
					return new(net.Dialer).DialContext(ctx, network, addr)
				}
				return nil, &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", test.dialErr)}
			}
			proxy := newTestProxy(t, pool.Options{Dial: dial})
			route := newRoute(proxy, upstream.url)

			for range 10 { // five failures open the breaker
				_, _ = tryGet(t, route, "/")
			}

			checkBreaker(t, proxy, test.wantBreaker)
		})
	}
}

// Some requests always fail, for example for a large report. A client can send many of them at once.
func TestOneClientCannotOpenBreaker(t *testing.T) {
	t.Parallel()
	for name, failure := range map[string]string{
		"503":         "HTTP/1.1 503 X\r\nContent-Length: 0\r\n\r\n",
		"no response": hangUp,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := newMemoryUpstream(func(_ int, request string) string {
					if strings.HasPrefix(request, "GET /report") {
						time.Sleep(2 * time.Second)
						return failure
					}
					return okResponse
				})
				proxy := newProxy(pool.Options{Dial: upstream.dial, Rand: fixedRand(0)})
				defer closeAndWait(proxy)
				route := newRoute(proxy, upstream.url, withTimeoutMS(3000)) // so a report fails before it times out

				// 40 requests from the attacker's two addresses fail together after 2 s. The user sends requests for
				// 5 s, and those successes excuse the failures.
				for range 20 {
					go func() { _ = getFrom(t, route, attackerIPv4, "/report") }()
					go func() { _ = getFrom(t, route, attackerIPv6, "/report") }()
				}
				for range 50 {
					// Look first, because the user would pass an open breaker as a trial, and close it.
					synctest.Wait()
					checkBreaker(t, proxy, "closed")

					if err := getFrom(t, route, userIP, "/"); err != nil {
						t.Fatalf("the user got %v", err)
					}
					time.Sleep(100 * time.Millisecond)
				}

				// The breaker does open when the upstream fails for everybody. These ten requests take 2 s each, and
				// failures count from 5 s after the last success.
				for range 5 {
					_ = getFrom(t, route, attackerIPv4, "/report")
					_ = getFrom(t, route, userIP, "/report")
				}
				checkBreaker(t, proxy, "open")
			})
		})
	}
}

// While a client is alone, its failures open the breaker. They do not keep it open when others come.
func TestOneClientCannotKeepBreakerOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := newMemoryUpstream(func(_ int, request string) string {
			if strings.HasPrefix(request, "GET /report") {
				return "HTTP/1.1 503 X\r\nContent-Length: 0\r\n\r\n"
			}
			return okResponse
		})
		proxy := newProxy(pool.Options{Dial: upstream.dial, Rand: fixedRand(0)})
		defer closeAndWait(proxy)
		route := newRoute(proxy, upstream.url)

		// The attacker sends every 10 ms for a minute. After 30 s, the user joins with a request every 100 ms.
		succeeded := 0
		for tick := range 6000 {
			_ = getFrom(t, route, attackerIPv4, "/report")
			_ = getFrom(t, route, attackerIPv6, "/report")
			if tick > 3000 && tick%10 == 0 {
				if err := getFrom(t, route, userIP, "/"); err == nil {
					succeeded++
				}
			}
			time.Sleep(10 * time.Millisecond)
		}

		// The user has sent about 300 requests. Its first one can pass the open breaker as a trial, and close it. The
		// bound is loose: it would also allow waiting for a probe, which takes 5 s or 50 requests.
		if succeeded < 200 {
			t.Errorf("%d requests of the user have succeeded, want at least 200", succeeded)
		}
	})
}

// Some upstreams send a body with a 204, and later than the header. So a connection on which a 204 has announced a body
// is not reused.
func TestLateBodyIsNotTheNextResponse(t *testing.T) {
	t.Parallel()
	for name, response := range map[string]string{
		"with a length": "HTTP/1.1 204 No Content\r\nContent-Length: 40\r\n\r\n",
		"chunked":       "HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			upstream := startUpstream(t, inOrder(response, okResponse))
			route := newTestRoute(t, upstream.url)

			mustGet(t, route, "/")
			mustGet(t, route, "/")

			if got := upstream.connections(); got != 2 {
				t.Errorf("after %q: got %d connections, want one for each request", response, got)
			}
		})
	}
}

// After a normal close, the port of the gateway stays in use for a minute. Then a client that sends many requests and
// does not wait for the responses could use up all ports.
func TestUnfinishedRequestResetsConnection(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name string

		// What happens after the upstream has read the request.
		upstreamSends string
		clientLeaves  bool
		timeIsUp      bool

		wantErr error
	}{
		{name: "the client disconnects before the response", clientLeaves: true, wantErr: context.Canceled},
		{name: "the request times out", timeIsUp: true, wantErr: ErrTimeout},
		{
			name:          "the response is closed before its last chunk",
			upstreamSends: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			// The test holds both ends of the connection that the route will use.
			listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
			defer listener.Close()
			gatewayEnd := testutil.Must(net.Dial("tcp", listener.Addr().String()))
			defer gatewayEnd.Close()
			upstreamEnd := testutil.Must(listener.Accept())
			defer upstreamEnd.Close()
			_ = upstreamEnd.SetDeadline(time.Now().Add(testTimeout))
			dial := func(context.Context, string, string) (net.Conn, error) { return gatewayEnd, nil }
			route := newRoute(newTestProxy(t, pool.Options{Dial: dial}), "http://"+listener.Addr().String())

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			exchange := newExchange(t, get("/"))
			done := forwardInBackground(ctx, route, exchange)
			reader := bufio.NewReader(upstreamEnd)
			testutil.Must(readRequest(reader))

			testutil.Must(io.WriteString(upstreamEnd, test.upstreamSends))
			if test.clientLeaves {
				cancel()
			}
			if test.timeIsUp {
				// Expire the deadline now. A short timeout_ms could expire before the request is sent.
				_ = gatewayEnd.SetDeadline(time.Unix(1, 0))
			}
			if err := <-done; !errors.Is(err, test.wantErr) {
				t.Errorf("got %v, want %v", err, test.wantErr)
			}
			_ = exchange.Response.CloseBodyStream()

			if _, err := reader.ReadByte(); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the upstream got %v, want a reset", err)
			}
		})
	}
}

// One client can use a quarter of the connections of an upstream, which is 2 of 8 here.
func TestOneClientCannotUseAllConnections(t *testing.T) {
	t.Parallel()
	upstream, release := startBlockedUpstream(t)
	defer release()
	proxy := newTestProxy(t, pool.Options{})
	route := newRoute(proxy, upstream.url, withConnections(pool.ConnectionsConfig{Max: 8, IdleTimeoutMS: 30_000}))
	activate(proxy, route)
	var blocked []<-chan error
	startRequest := func(clientIP string) {
		blocked = append(blocked, forwardInBackground(t.Context(), route, newExchangeFrom(t, clientIP, get("/"))))
	}

	startRequest(attackerIPv4)
	startRequest(attackerIPv4)
	testutil.Eventually(t, "the attacker has two connections", func() bool { return upstream.connections() == 2 })
	if err := getFrom(t, route, attackerIPv4, "/"); !errors.Is(err, ErrClientLimit) {
		t.Errorf("the third request of the attacker: got %v, want %v", err, ErrClientLimit)
	}

	startRequest(userIP)
	testutil.Eventually(t, "the user has a connection too", func() bool { return upstream.connections() == 3 })

	// The limit leaves no trace once the requests have ended.
	release()
	for _, done := range blocked {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	if err := getFrom(t, route, attackerIPv4, "/"); err != nil {
		t.Errorf("after its requests have ended, the attacker got %v", err)
	}
	checkBreaker(t, proxy, "closed")
}

// A browser's GET subscription costs a backend almost nothing, whereas a language model's streamed answer to a POST is
// expensive. So only the POST counts toward the client's quarter of the connections, which is 2 of 8 here.
func TestEventStreamsThatAreWorkCountAsConnections(t *testing.T) {
	t.Parallel()
	const endlessStream = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n" +
		"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n"
	upstream := startUpstream(t, always(endlessStream))
	proxy := newTestProxy(t, pool.Options{})
	route := newRoute(proxy, upstream.url, withConnections(pool.ConnectionsConfig{Max: 8, IdleTimeoutMS: 30_000}))
	activate(proxy, route)
	openStream := func(method string) error {
		exchange := newExchangeFrom(t, userIP, request(method, "/"))
		t.Cleanup(func() { _ = exchange.Response.CloseBodyStream() })
		_, err := route.Forward(t.Context(), exchange)
		return err
	}

	// All streams stay open: twice as many GETs as the quarter, and then the two POSTs that fill it.
	for i, method := range []string{"GET", "GET", "GET", "GET", "POST", "POST"} {
		if err := openStream(method); err != nil {
			t.Errorf("stream %d, a %s: got %v, want a response", i+1, method, err)
		}
	}

	if err := openStream("POST"); !errors.Is(err, ErrClientLimit) {
		t.Errorf("the third POST: got %v, want %v", err, ErrClientLimit)
	}
}

// Several people can wait for a long report. While the backend responds to others, their timeouts say nothing about it.
func TestSlowResponsesDoNotOpenBreaker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := newMemoryUpstream(func(_ int, request string) string {
			if strings.HasPrefix(request, "GET /report") {
				time.Sleep(time.Second)
			}
			return okResponse
		})
		proxy := newProxy(pool.Options{Dial: upstream.dial})
		defer closeAndWait(proxy)
		pages := newRoute(proxy, upstream.url)
		reports := newRoute(proxy, upstream.url, withTimeoutMS(200)) // has the same backend and breaker

		startReport := func(client int) <-chan error {
			exchange := newExchangeFrom(t, fmt.Sprint("192.0.2.", client), get("/report"))
			done := forwardInBackground(context.Background(), reports, exchange)
			time.Sleep(time.Millisecond) // until the upstream has the request
			return done
		}
		checkTimesOut := func(report <-chan error) {
			t.Helper()
			if err := <-report; !errors.Is(err, ErrTimeout) || !strings.Contains(err.Error(), "timeout_ms is 200") {
				t.Errorf("got %v, want a timeout that names its key", err)
			}
		}

		// Ten reports time out, each while another request succeeds.
		for client := range 10 {
			report := startReport(client)
			mustGet(t, pages, "/")
			checkTimesOut(report)
		}
		checkBreaker(t, proxy, "closed")

		// A success excuses failures for 5 s. After that, five timeouts open the breaker.
		time.Sleep(5 * time.Second)
		for client := range 5 {
			checkTimesOut(startReport(client))
		}
		checkBreaker(t, proxy, "open")
	})
}

// Django on gunicorn sends a body after the header of a response to HEAD. The reset frees the local port at once, so a
// flood of such requests cannot use up the ports.
func TestConnectionIsResetIfABodyMayFollow(t *testing.T) {
	t.Parallel()
	f := func(method, response string) {
		t.Run(testutil.CaseName(method, response), func(t *testing.T) {
			listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
			defer listener.Close()
			proxy := newProxy(pool.Options{})
			route := newRoute(proxy, "http://"+listener.Addr().String())

			done := forwardInBackground(t.Context(), route, newExchange(t, request(method, "/")))
			upstreamEnd := testutil.Must(listener.Accept())
			defer upstreamEnd.Close()
			reader := bufio.NewReader(upstreamEnd)
			testutil.Must(readRequest(reader))
			testutil.Must(io.WriteString(upstreamEnd, response))
			if err := <-done; err != nil {
				t.Error(err)
			}
			proxy.Close() // if the connection was pooled after all, this closes it without a reset

			if _, err := reader.ReadByte(); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the upstream got %v, want a reset", err)
			}
		})
	}

	// None of these may have a body. But each announces one, or has no length that would rule it out.
	f("HEAD", "HTTP/1.1 200 OK\r\nContent-Length: 40\r\n\r\n")
	f("HEAD", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
	f("HEAD", "HTTP/1.1 200 OK\r\n\r\n")
	f("GET", "HTTP/1.1 204 No Content\r\nContent-Length: 40\r\n\r\n")
	f("GET", "HTTP/1.1 304 Not Modified\r\nContent-Length: 40\r\n\r\n")
}
