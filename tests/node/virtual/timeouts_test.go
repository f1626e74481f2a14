package virtual

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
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
)

const (
	get  = "GET /x HTTP/1.1\r\nHost: a\r\n"
	post = "POST /x HTTP/1.1\r\nHost: a\r\n"

	handshake = get + "Connection: Upgrade\r\nUpgrade: websocket\r\n" +
		"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"

	shortTimeout = 200 * time.Millisecond
	shortRead    = `{server: {read_timeout_ms: 200}, routes: [{path: /x, upstream: "${UPSTREAM}"}]}`
)

// discardBody is an upstream that reads the whole request, and responds with 200.
func discardBody(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) }

// A client must send its whole request within read_timeout_ms, or at a reasonable rate.
func TestSlowRequestsTimeOut(t *testing.T) {
	t.Parallel()
	const (
		setting     = "server.read_timeout_ms is 200"
		minimumRate = setting + ", and after it a body needs 1024 bytes per second"
		large       = "most of a large body" // is forwarded while it arrives
		chunked     = post + "Transfer-Encoding: chunked\r\n\r\n"
	)

	for _, c := range []struct {
		name      string
		request   string
		more      string // is sent again and again
		wantCause string
	}{
		{name: "an unfinished header", request: get + "X-Never: ends", wantCause: setting},
		{name: "a header that never ends", request: get + "X-Never: ends", more: "x", wantCause: setting},
		{name: "half a body", request: post + "Content-Length: 10\r\n\r\nhalf", wantCause: setting},
		{name: "an unfinished chunked body", request: chunked + "5\r\nxxxxx\r\n", wantCause: minimumRate},
		{name: "a chunked body that never ends", request: chunked, more: "1\r\nx\r\n", wantCause: minimumRate},
		{
			name:      "an unfinished chunk extension",
			request:   chunked + "5;" + strings.Repeat("x", 10_000),
			wantCause: minimumRate,
		},
		{
			name:      large,
			request:   post + "Content-Length: 10000\r\n\r\n" + strings.Repeat("x", 9000),
			wantCause: minimumRate,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, discardBody, func(b *bubble) {
				g := b.start(shortRead)
				conn, r := g.dial(c.request)
				go func() {
					for err := error(nil); c.more != "" && err == nil; time.Sleep(10 * time.Millisecond) {
						_, err = io.WriteString(conn, c.more)
					}
				}()

				body, _ := io.ReadAll(g.readResponse(r, 408).Body)
				if !bytes.Contains(body, []byte(`"request-timeout"`)) {
					b.Errorf("got %s, want the code request-timeout", body)
				}
				g.expectLog(`"status":408`, c.wantCause)
				if got := b.received.Load(); got > 0 && c.name != large {
					b.Errorf("%d requests reached the upstream", got)
				}
			})
		})
	}
}

// Otherwise, a few clients could occupy all permits of max_in_flight.
func TestHTTP2BodyThatNeverArrivesTimesOut(t *testing.T) {
	t.Parallel()
	inBubble(t, nil, func(b *bubble) {
		body, client := io.Pipe()
		defer client.Close()
		req, _ := http.NewRequestWithContext(b.Context(), http.MethodPost, "http://a/x", body)
		req.ContentLength = 5
		began := time.Now()
		resp, err := b.start(shortRead).client(true).Do(req)
		b.must(err)
		defer resp.Body.Close()
		if took := time.Since(began); resp.StatusCode != 408 || took != shortTimeout {
			b.Errorf("got status %d after %s, want 408 after %s", resp.StatusCode, took, shortTimeout)
		}
	})
}

// sendEvent sends a part of a response.
func sendEvent(w http.ResponseWriter, event string) {
	w.Header().Set("Content-Type", "text/event-stream")
	_, _ = io.WriteString(w, event)
	w.(http.Flusher).Flush()
}

// echoWebSocket is an upstream that accepts a WebSocket and sends back every byte.
func echoWebSocket(w http.ResponseWriter, _ *http.Request) {
	conn, rw, _ := http.NewResponseController(w).Hijack()
	defer conn.Close()
	_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
	_, _ = io.Copy(conn, rw)
}

// useWebSocket opens a WebSocket, and uses it for ten times shortTimeout.
func (g *gateway) useWebSocket() *bufio.Reader {
	g.Helper()
	conn, r := g.dial(handshake)
	g.readResponse(r, 101)
	for range 20 {
		time.Sleep(shortTimeout / 2)
		_, _ = io.WriteString(conn, "x") // then the read fails too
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
routes: [{path: /x, upstream: "${UPSTREAM}", stream_requests: true, timeout_ms: 200}]`
	inBubble(t, func(w http.ResponseWriter, _ *http.Request) {
		for range 20 {
			sendEvent(w, "x")
			time.Sleep(shortTimeout / 2)
		}
	}, func(b *bubble) {
		g := b.start(config)
		_, r := g.dial(get + "\r\n")
		if body, err := io.ReadAll(g.readResponse(r, 200).Body); len(body) != 20 || err != nil {
			b.Errorf("got %d of 20 events, and %v", len(body), err)
		}
	})
	inBubble(t, echoWebSocket, func(b *bubble) { b.start(config).useWebSocket() })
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
		sendEvent(w, "data: once\n\n")
		<-r.Context().Done()
	}

	inBubble(t, upstream, func(b *bubble) {
		g := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", idle_timeout_ms: 200}]`)
		readToEnd := func(r io.Reader, want string, wantErr error) {
			b.Helper()
			began := time.Now()
			got, err := io.ReadAll(r)
			took := time.Since(began)

			isOnTime := took >= shortTimeout && took <= 2*shortTimeout
			if string(got) != want || !errors.Is(err, wantErr) || !isOnTime {
				b.Errorf("got %q and %v after %s, want %q and %v after %s", got, err, took, want, wantErr, shortTimeout)
			}
		}

		_, r := g.dial(get + "\r\n")
		readToEnd(g.readResponse(r, 200).Body, "data: once\n\n", io.ErrUnexpectedEOF)
		g.expectLog("incomplete message from the upstream", `"bytes_out":12`)

		readToEnd(g.useWebSocket(), "", nil)

		synctest.Wait()
		if ended.Load() != 2 {
			b.Errorf("%d connections to the upstream were closed, want both", ended.Load())
		}
	})
}

// After a queue, the gateway reads the body before it forwards the request. As for every upload, that time does not
// count.
func TestSlowUploadAfterAQueueHasNoTimeout(t *testing.T) {
	t.Parallel()
	inBubble(t, discardBody, func(b *bubble) {
		b.middleware = middleware.Handlers{"next": passOn}
		g := b.start(`routes:
  - path: /x
    upstream: "${UPSTREAM}"
    timeout_ms: 2000
    middleware: [next]
    rate_limit: {key_by: "header:X-Key", rps: 2, burst: 1, wait_ms: 5000}`)
		g.get("/x")

		conn, r := g.dial(post + "Content-Length: 100001\r\n\r\n" + strings.Repeat("x", 100_000))
		time.Sleep(3 * time.Second)
		go func() { _, _ = io.WriteString(conn, "x") }()

		g.readResponse(r, 200)
		g.expectLog(`"method":"POST"`, `"queue_ms":500,`)
	})
}

func passOn(c fiber.Ctx) error { return c.Next() }

// A client that does not read gets only a part of a 1xx response. Then the connection ends, because the final response
// would be a part of it.
func TestNothingFollowsAnIncompleteInterimResponse(t *testing.T) {
	t.Parallel()
	inBubble(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusEarlyHints) }, func(b *bubble) {
		g := b.start(`{server: {write_timeout_ms: 200}, routes: [{path: /x, upstream: "${UPSTREAM}"}]}`)
		conn, _ := g.dial(get + "Sec-Fetch-Mode: navigate\r\n\r\n")
		part := make([]byte, len("HTTP/1.1 103"))
		_, err := io.ReadFull(conn, part)
		b.must(err)
		time.Sleep(3 * shortTimeout / 2)
		if rest, _ := io.ReadAll(conn); string(part) != "HTTP/1.1 103" || len(rest) > 0 {
			b.Errorf("got %q and then %q", part, rest)
		}
	})
}

// A middleware that has timed out keeps running in the background. After the response, no 1xx response may follow.
func TestNoInterimResponseFollowsTheTimeoutOfAMiddleware(t *testing.T) {
	t.Parallel()
	inBubble(t, func(w http.ResponseWriter, r *http.Request) {
		for r.Context().Err() == nil {
			w.WriteHeader(http.StatusProcessing)
			time.Sleep(shortTimeout * 3 / 4)
		}
	}, func(b *bubble) {
		b.middleware = middleware.Handlers{"timeout": timeout.New(passOn, timeout.Config{Timeout: shortTimeout})}
		g := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", middleware: [timeout]}]`)
		_, r := g.dial(get + "Sec-Fetch-Mode: navigate\r\n\r\n")
		g.readResponse(r, 102)
		g.readResponse(r, 102)
		_, _ = io.Copy(io.Discard, g.readResponse(r, 504).Body)
		if rest, _ := io.ReadAll(r); len(rest) > 0 { // until the idle timeout
			b.Errorf("got %q after the response", rest)
		}
	})
}

// A load balancer sends the requests of all clients over one connection. A client that cancels too many only blocks
// itself.
func TestHTTP2CancelledRequestsBehindLoadBalancer(t *testing.T) {
	t.Parallel()
	inBubble(t, nil, func(b *bubble) {
		g := b.start(`{server: {trusted_proxies: [127.0.0.1]}, routes: [{path: /x, upstream: "${UPSTREAM}"}]}`)
		conn, received := g.dial(http2.ClientPreface)

		var block, frames bytes.Buffer
		encoder := hpack.NewEncoder(&block)
		framer := http2.NewFramer(&frames, received)
		framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
		_ = framer.WriteSettings()

		stream := uint32(1)
		request := func(client string) {
			block.Reset()
			for _, field := range [][2]string{
				{":method", "GET"},
				{":scheme", "http"},
				{":authority", "a"},
				{":path", "/x"},
				{"x-forwarded-for", client},
			} {
				_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
			}

			stream += 2
			_ = framer.WriteHeaders(http2.HeadersFrameParam{
				StreamID:      stream,
				BlockFragment: block.Bytes(),
				EndStream:     true,
				EndHeaders:    true,
			})
		}

		expect := func(client, status string) {
			b.Helper()
			request(client)
			go io.Copy(conn, bytes.NewReader(bytes.Clone(frames.Next(frames.Len()))))

			for {
				frame, err := framer.ReadFrame()
				b.must(err)
				if header, ok := frame.(*http2.MetaHeadersFrame); ok && header.StreamID == stream {
					if got := header.PseudoValue("status"); got != status {
						b.Errorf("%s got status %s, want %s", client, got, status)
					}
					return
				}
			}
		}

		for range 10_000 {
			request("203.0.113.5")
			_ = framer.WriteRSTStream(stream, http2.ErrCodeCancel)
		}
		expect("203.0.113.5", "429")
		expect("203.0.113.6", "200")
		g.expectLog(`"status":429`, `"client_ip":"203.0.113.5"`)
	})
}

func TestAccessLogNamesTheShutdownThatEndsAResponse(t *testing.T) {
	t.Parallel()
	inBubble(t, func(w http.ResponseWriter, r *http.Request) {
		for name, values := range r.URL.Query() {
			w.Header()[name] = values
		}
		if r.URL.Query().Has("Send") {
			_, _ = io.WriteString(w, "x")
		}
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}, func(b *bubble) {
		g := b.start(`routes:
  - {path: "/open/*", upstream: "${UPSTREAM}"}
  - {path: "/cached/*", upstream: "${UPSTREAM}", cache: {}}`)
		queries := []string{
			"Content-Type=text/event-stream&Send",
			"Send",
			"Content-Length=100000&Send",
			"Content-Length=100000",
		}

		var paths []string
		for protocol, client := range map[string]*http.Client{"http1": g.client(false), "http2": g.client(true)} {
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
		g.drain(0)
		for _, path := range paths {
			g.expectLog(`"path":"`+path+`"`, `"status":200`, "drain_timeout_ms")
		}
	})
}

// A load balancer keeps sending requests during drain_delay_ms. Browsers reject a 101 with "Connection: close".
func TestDrainingNodeAcceptsWebSocket(t *testing.T) {
	t.Parallel()
	const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
	inBubble(t, func(w http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\n"+upgrade+"\r\nhello")
		_, _ = io.Copy(io.Discard, conn)
	}, func(b *bubble) {
		g := b.start(`routes: [{path: /a, upstream: "${UPSTREAM}"}]`)
		g.pipeline.StartDraining()
		_, r := g.dial("GET /a HTTP/1.1\r\nHost: a\r\n" + upgrade + "\r\n")
		resp := g.readResponse(r, http.StatusSwitchingProtocols)
		defer resp.Body.Close()
		got := make([]byte, len("hello"))
		if _, err := io.ReadFull(r, got); err != nil || resp.Close || resp.Header.Get("Connection") != "Upgrade" {
			b.Errorf("got %v, %q and %v, want an open WebSocket", resp.Header, got, err)
		}
	})
}

// The upstream has no part in a slow upload, and the upload does not count toward timeout_ms.
func TestBufferedUploadHoldsNoWorker(t *testing.T) {
	t.Parallel()
	inBubble(t, nil, func(b *bubble) {
		g := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", buffer_requests: true, timeout_ms: 200}]`)
		conn, r := g.dial("POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n")
		defer conn.Close()

		for range 10 {
			time.Sleep(time.Second)
			if b.received.Load() > 0 {
				b.Fatal("the upstream got the request during the upload")
			}
			_, err := conn.Write(make([]byte, 10_000))
			b.must(err)
		}
		b.must(g.readResponse(r, http.StatusOK).Body.Close())
	})
}
