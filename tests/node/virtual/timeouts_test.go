package virtual

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/timeout"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// shortTimeout is the value of the timeouts in these tests' configurations.
const shortTimeout = 200 * time.Millisecond

// A client must send its whole request within read_timeout_ms, or at a reasonable rate. A header or a body of up to 8
// KiB has only the timeout. A larger or a chunked body must keep up 1,024 bytes a second, and the trickle has 100.
func TestSlowRequestsTimeOut(t *testing.T) {
	t.Parallel()
	const (
		chunkedStart = postStart + "Transfer-Encoding: chunked\r\n\r\n"

		readTimeout = "server.read_timeout_ms is 200"
		minimumRate = readTimeout + ", and after it a body needs 1024 bytes per second"
	)
	tests := []struct {
		name    string
		request string
		trickle string // follows the request every 10 ms

		wantCause        string
		mayReachUpstream bool
	}{
		{name: "an unfinished header", request: getStart + "X-Never: ends", wantCause: readTimeout},
		{name: "a header that never ends", request: getStart + "X-Never: ends", trickle: "x", wantCause: readTimeout},
		{name: "half a body", request: postStart + "Content-Length: 10\r\n\r\nhalf", wantCause: readTimeout},
		{name: "an unfinished chunked body", request: chunkedStart + "5\r\nxxxxx\r\n", wantCause: minimumRate},
		{name: "a chunked body that never ends", request: chunkedStart, trickle: "1\r\nx\r\n", wantCause: minimumRate},
		{
			name:      "an unfinished chunk extension",
			request:   chunkedStart + "5;" + strings.Repeat("x", 10_000),
			wantCause: minimumRate,
		},
		{
			name:             "most of a large body",
			request:          postStart + "Content-Length: 10000\r\n\r\n" + strings.Repeat("x", 9000),
			wantCause:        minimumRate,
			mayReachUpstream: true, // it is forwarded while it arrives
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, discardBody, func(b *bubble) {
				node := b.start(`
server: {read_timeout_ms: 200}
routes: [{path: /x, upstream: "${UPSTREAM}"}]
`)

				conn, r := node.dial(test.request)
				if test.trickle != "" {
					go trickle(conn, test.trickle)
				}

				body, _ := io.ReadAll(node.expectResponse(r, 408).Body)
				if !bytes.Contains(body, []byte(`"request-timeout"`)) {
					b.Errorf("got %s, want the code request-timeout", body)
				}
				node.expectLog(`"status":408`, test.wantCause)
				if !test.mayReachUpstream {
					b.expectReceived(0)
				}
			})
		})
	}
}

// trickle writes a text every 10 ms, until the connection is closed.
func trickle(conn io.Writer, text string) {
	for {
		if _, err := io.WriteString(conn, text); err != nil {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// read_timeout_ms applies to HTTP/2 too. Otherwise, a few clients could occupy all permits of max_in_flight.
func TestHTTP2BodyThatNeverArrivesTimesOut(t *testing.T) {
	t.Parallel()
	inBubble(t, respondOK, func(b *bubble) {
		node := b.start(`
server: {read_timeout_ms: 200}
routes: [{path: /x, upstream: "${UPSTREAM}"}]
`)
		silentBody, writer := io.Pipe()
		defer writer.Close()
		req, _ := http.NewRequestWithContext(b.Context(), http.MethodPost, "http://a/x", silentBody)
		req.ContentLength = 5 // announces a body, of which no byte is ever written

		began := time.Now()
		resp, err := node.client(overHTTP2).Do(req)
		b.must(err)
		defer resp.Body.Close()

		if took := time.Since(began); resp.StatusCode != 408 || took != shortTimeout {
			b.Errorf("got status %d after %s, want 408 after %s", resp.StatusCode, took, shortTimeout)
		}
	})
}

// useWebSocket opens a WebSocket to [echoWebSocket], and exchanges a byte every 100 ms for 2 s. The test fails if the
// WebSocket ends meanwhile.
func (g *gateway) useWebSocket() *bufio.Reader {
	g.Helper()
	conn, r := g.dial(webSocketRequest)
	g.expectResponse(r, 101)

	for range 20 {
		time.Sleep(shortTimeout / 2)
		_, _ = io.WriteString(conn, "x") // if it fails, the read fails too
		_, err := r.ReadByte()
		g.must(err)
	}
	return r
}

// timeout_ms and the timeouts of the server do not limit the duration of a stream or a WebSocket.
func TestStreamsOutliveTheRequestTimeout(t *testing.T) {
	t.Parallel()
	const config = `
server: {read_timeout_ms: 200, write_timeout_ms: 200}
routes: [{path: /x, upstream: "${UPSTREAM}", stream_requests: true, timeout_ms: 200}]
`

	t.Run("event stream", func(t *testing.T) {
		streamForTwoSeconds := func(w http.ResponseWriter, _ *http.Request) {
			for range 20 {
				nodetest.SendEvent(w, "x")
				time.Sleep(100 * time.Millisecond)
			}
		}
		inBubble(t, streamForTwoSeconds, func(b *bubble) {
			node := b.start(config)

			_, r := node.dial(getRequest)
			body, err := io.ReadAll(node.expectResponse(r, 200).Body)

			if len(body) != 20 || err != nil {
				b.Errorf("got %d of 20 events, and %v", len(body), err)
			}
		})
	})

	t.Run("WebSocket", func(t *testing.T) {
		inBubble(t, echoWebSocket, func(b *bubble) {
			node := b.start(config)

			node.useWebSocket() // fails the test unless it works for 2 s, ten times the timeouts
		})
	})
}

// idle_timeout_ms limits how long a stream or a WebSocket may be idle.
func TestIdleStreamsAreClosed(t *testing.T) {
	t.Parallel()
	var ended atomic.Int64 // requests that the upstream has finished
	upstream := func(w http.ResponseWriter, r *http.Request) {
		defer ended.Add(1)
		if r.Header.Get("Upgrade") != "" {
			echoWebSocket(w, r)
			return
		}
		nodetest.SendEvent(w, "data: once\n\n")
		<-r.Context().Done()
	}

	inBubble(t, upstream, func(b *bubble) {
		node := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", idle_timeout_ms: 200}]`)
		readUntilIdleTimeout := func(r io.Reader) (string, error) {
			b.Helper()
			began := time.Now()
			text, err := io.ReadAll(r)
			// The end is due after idle_timeout_ms. Allowing twice that is slack.
			if took := time.Since(began); took < shortTimeout || took > 2*shortTimeout {
				b.Errorf("the end came after %s, want one to two times idle_timeout_ms", took)
			}
			return string(text), err
		}

		// A stream breaks off after its only event.
		_, r := node.dial(getRequest)
		got, err := readUntilIdleTimeout(node.expectResponse(r, 200).Body)
		if got != "data: once\n\n" || !errors.Is(err, io.ErrUnexpectedEOF) {
			b.Errorf("the stream has %q and %v, want one event and an unexpected EOF", got, err)
		}
		// The log says that it was cut short, after the 12 bytes of that event, and why.
		node.expectLog("incomplete message from the upstream", `"bytes_out":12`, "idle_timeout_ms is 200")

		// A WebSocket lives while it is used, and is closed afterwards.
		got, err = readUntilIdleTimeout(node.useWebSocket())
		if got != "" || err != nil {
			b.Errorf("the idle WebSocket has %q and %v, want only its end", got, err)
		}
		node.expectLog(`"status":101`, "idle_timeout_ms is 200")

		synctest.Wait()
		if ended.Load() != 2 {
			b.Errorf("%d connections to the upstream were closed, want both", ended.Load())
		}
	})
}

// After a queue, the gateway reads the body before it forwards the request. As for every upload, that time does not
// count toward timeout_ms. A route with a middleware has a second timer for it, which must not expire either.
func TestSlowUploadAfterAQueueHasNoTimeout(t *testing.T) {
	t.Parallel()
	inBubble(t, discardBody, func(b *bubble) {
		b.middleware = middleware.Handlers{"next": passOn}
		node := b.start(`
routes:
  - path: /x
    upstream: "${UPSTREAM}"
    timeout_ms: 2000
    middleware: [next]
    rate_limit: {key_by: "header:X-Key", rps: 2, burst: 1, wait_ms: 5000}
`)
		// Neither request has an X-Key, so both count for their address.
		node.get("/x") // takes the burst, so the next request waits for 500 ms

		// The last byte of the body comes later than timeout_ms.
		conn, r := node.dial(postStart + "Content-Length: 100001\r\n\r\n" + strings.Repeat("x", 100_000))
		time.Sleep(3 * time.Second)
		go func() { _, _ = io.WriteString(conn, "x") }()

		node.expectResponse(r, 200)
		node.expectLog(`"method":"POST"`, `"queue_ms":500.0,`)
	})
}

// passOn is a middleware that does nothing.
func passOn(c fiber.Ctx) error { return c.Next() }

// A client that does not read gets only a part of a 1xx response. Then the connection ends, because the final response
// would be a part of it.
func TestNothingFollowsAnIncompleteInterimResponse(t *testing.T) {
	t.Parallel()
	sendEarlyHints := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusEarlyHints) }
	inBubble(t, sendEarlyHints, func(b *bubble) {
		node := b.start(`
server: {write_timeout_ms: 200}
routes: [{path: /x, upstream: "${UPSTREAM}"}]
`)
		conn, _ := node.dial(getStart + "Sec-Fetch-Mode: navigate\r\n\r\n") // only browsers get 1xx responses

		// The client reads the first bytes, and then pauses for longer than the write timeout.
		const want = "HTTP/1.1 103"
		first := make([]byte, len(want))
		_, err := io.ReadFull(conn, first)
		b.must(err)
		time.Sleep(300 * time.Millisecond)

		// The connection has no buffer, so the unread rest of the 103 was never delivered.
		rest, _ := io.ReadAll(conn)
		if string(first) != want || len(rest) > 0 {
			b.Errorf("got %q and then %q, want %q and nothing more", first, rest, want)
		}
	})
}

// A middleware that has timed out keeps running in the background. After the response, no 1xx response may follow.
func TestNoInterimResponseFollowsTheTimeoutOfAMiddleware(t *testing.T) {
	t.Parallel()
	keepProcessing := func(w http.ResponseWriter, r *http.Request) {
		for r.Context().Err() == nil {
			w.WriteHeader(http.StatusProcessing)
			time.Sleep(150 * time.Millisecond)
		}
	}
	inBubble(t, keepProcessing, func(b *bubble) {
		limitTime := timeout.New(passOn, timeout.Config{Timeout: 200 * time.Millisecond})
		b.middleware = middleware.Handlers{"timeout": limitTime}
		node := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", middleware: [timeout]}]`)

		_, r := node.dial(getStart + "Sec-Fetch-Mode: navigate\r\n\r\n") // only browsers get 1xx responses

		node.expectResponse(r, 102)         // at once
		node.expectResponse(r, 102)         // after 150 ms
		resp := node.expectResponse(r, 504) // after 200 ms
		_, _ = io.Copy(io.Discard, resp.Body)

		rest, _ := io.ReadAll(r) // until the idle timeout
		if len(rest) > 0 {
			b.Errorf("got %q after the response, want nothing", rest)
		}
	})
}

// A load balancer sends the requests of all clients over one connection. A client that cancels too many only blocks
// itself.
func TestHTTP2CancelledRequestsBehindLoadBalancer(t *testing.T) {
	t.Parallel()
	const (
		attacker  = "203.0.113.5"
		bystander = "203.0.113.6"
	)
	inBubble(t, respondOK, func(b *bubble) {
		node := b.start(`
server: {trusted_proxies: [127.0.0.1]}
routes: [{path: /x, upstream: "${UPSTREAM}"}]
`)
		balancer := node.dialAsLoadBalancer()

		for range 10_000 { // far more than the 2,000 resets that a client may cause at once
			stream := balancer.queueRequest(attacker)
			_ = balancer.framer.WriteRSTStream(stream, http2.ErrCodeCancel)
		}

		balancer.expectStatus(attacker, "429")
		balancer.expectStatus(bystander, "200")
		node.expectLog(`"status":429`, `"client_ip":"`+attacker+`"`)
	})
}

// loadBalancer is an HTTP/2 connection for the requests of several clients. Its frames wait in a buffer until
// expectStatus sends them.
type loadBalancer struct {
	*bubble

	conn       net.Conn
	framer     *http2.Framer
	encoder    *hpack.Encoder
	block      bytes.Buffer // the output of encoder
	unsent     bytes.Buffer // the output of framer
	lastStream uint32
}

// dialAsLoadBalancer opens an HTTP/2 connection.
func (g *gateway) dialAsLoadBalancer() *loadBalancer {
	conn, received := g.dial(http2.ClientPreface)
	l := &loadBalancer{bubble: g.bubble, conn: conn, lastStream: 1}
	l.encoder = hpack.NewEncoder(&l.block)
	l.framer = http2.NewFramer(&l.unsent, received)
	l.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	_ = l.framer.WriteSettings()
	return l
}

// queueRequest opens a stream for a client's GET /x.
func (l *loadBalancer) queueRequest(client string) (stream uint32) {
	l.block.Reset()
	for _, field := range []hpack.HeaderField{
		{Name: ":method", Value: "GET"},
		{Name: ":scheme", Value: "http"},
		{Name: ":authority", Value: "a"},
		{Name: ":path", Value: "/x"},
		{Name: "x-forwarded-for", Value: client},
	} {
		_ = l.encoder.WriteField(field)
	}

	l.lastStream += 2
	_ = l.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      l.lastStream,
		BlockFragment: l.block.Bytes(),
		EndStream:     true,
		EndHeaders:    true,
	})
	return l.lastStream
}

// expectStatus sends the waiting frames and one more request, and checks the status of its response.
func (l *loadBalancer) expectStatus(client, want string) {
	l.Helper()
	stream := l.queueRequest(client)
	frames := bytes.Clone(l.unsent.Bytes())
	l.unsent.Reset()
	go l.conn.Write(frames)

	for {
		frame, err := l.framer.ReadFrame()
		l.must(err)
		if header, ok := frame.(*http2.MetaHeadersFrame); ok && header.StreamID == stream {
			if got := header.PseudoValue("status"); got != want {
				l.Errorf("%s got status %s, want %s", client, got, want)
			}
			return
		}
	}
}

// The shutdown aborts open responses of every kind. The log line of each must name drain_timeout_ms as the cause.
func TestAccessLogNamesTheShutdownThatEndsAResponse(t *testing.T) {
	t.Parallel()
	// The query has the headers of the response. With Send, one byte of the body follows. The response never ends.
	upstream := func(w http.ResponseWriter, r *http.Request) {
		maps.Copy(w.Header(), r.URL.Query())
		if r.URL.Query().Has("Send") {
			_, _ = io.WriteString(w, "x")
		}
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}
	queries := []string{
		"Content-Type=text/event-stream&Send", // an event stream
		"Send",                                // a chunked body
		"Content-Length=100000&Send",          // a body of known length that has begun
		"Content-Length=100000",               // one that has not
	}
	inBubble(t, upstream, func(b *bubble) {
		node := b.start(`
routes:
  - {path: "/open/*", upstream: "${UPSTREAM}"}
  - {path: "/cached/*", upstream: "${UPSTREAM}", cache: {}}
`)

		// Each kind of response is open on each route, over each protocol.
		var paths []string
		clients := map[string]*http.Client{"http1": node.client(overHTTP1), "http2": node.client(overHTTP2)}
		for protocol, client := range clients {
			for _, route := range []string{"open", "cached"} {
				for _, query := range queries {
					path := fmt.Sprintf("/%s/%s/%d", route, protocol, len(paths))
					resp, err := client.Get("http://a" + path + "?" + query)
					b.must(err)
					defer resp.Body.Close()
					go io.Copy(io.Discard, resp.Body)
					paths = append(paths, path)
				}
			}
		}
		synctest.Wait()

		node.drain(0) // aborts them at once

		for _, path := range paths {
			node.expectLog(`"path":"`+path+`"`, `"status":200`, "drain_timeout_ms")
		}
	})
}

// A load balancer keeps sending requests during drain_delay_ms. Browsers reject a 101 with "Connection: close".
func TestDrainingNodeAcceptsWebSocket(t *testing.T) {
	t.Parallel()
	const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
	acceptAndGreet := func(w http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\n"+upgrade+"\r\nhello")
		_, _ = io.Copy(io.Discard, conn)
	}
	inBubble(t, acceptAndGreet, func(b *bubble) {
		node := b.start(`routes: [{path: /a, upstream: "${UPSTREAM}"}]`)
		node.pipeline.StartDraining()

		_, r := node.dial("GET /a HTTP/1.1\r\nHost: a\r\n" + upgrade + "\r\n")

		resp := node.expectResponse(r, http.StatusSwitchingProtocols)
		defer resp.Body.Close()
		if resp.Close || resp.Header.Get("Connection") != "Upgrade" {
			b.Errorf("got the headers %v and close=%t, want only Connection: Upgrade", resp.Header, resp.Close)
		}
		// The WebSocket also carries data.
		if _, err := io.ReadFull(r, make([]byte, len("hello"))); err != nil {
			b.Errorf("the upstream's greeting has not arrived: %v", err)
		}
	})
}

// The upstream has no part in a slow upload, and the upload does not count toward timeout_ms.
func TestBufferedUploadReachesTheUpstreamOnlyWhenComplete(t *testing.T) {
	t.Parallel()
	inBubble(t, respondOK, func(b *bubble) {
		node := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", buffer_requests: true, timeout_ms: 200}]`)
		conn, r := node.dial("POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n")
		defer conn.Close()

		// The upload takes 10 s.
		for range 10 {
			time.Sleep(time.Second)
			if b.received.Load() > 0 {
				b.Fatal("the upstream got the request during the upload")
			}
			_, err := conn.Write(make([]byte, 10_000))
			b.must(err)
		}

		b.must(node.expectResponse(r, http.StatusOK).Body.Close())
	})
}

// A WebSocket that has lived for longer than idle_timeout_ms is no error if both sides close it.
func TestWebSocketThatEndsNormallyIsNotLoggedAsIdle(t *testing.T) {
	t.Parallel()
	const messages = 3 // of one byte each
	upstream := func(w http.ResponseWriter, _ *http.Request) {
		conn, rw, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\n"+
			"Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		_, _ = io.CopyN(io.Discard, rw, messages)
	}

	inBubble(t, upstream, func(b *bubble) {
		node := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", idle_timeout_ms: 200}]`)
		conn, responses := node.dial(webSocketRequest)
		node.expectResponse(responses, 101)

		for range messages {
			time.Sleep(100 * time.Millisecond)
			_, _ = io.WriteString(conn, "x")
		}
		b.must(conn.Close())
		time.Sleep(time.Second)

		if line := node.log.Line(`"status":101`); line == "" || strings.Contains(line, `"error"`) {
			b.Errorf("got the log line %q, want one without an error", line)
		}
	})
}
