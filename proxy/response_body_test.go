package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// Some responses never end. Without their client, they are not read forever.
func TestReadToEndIsLimited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		aborted := make(chan struct{})
		conn, upstream := net.Pipe()
		go func() {
			defer close(aborted)
			_, _ = readHead(bufio.NewReader(upstream))
			_, err := io.WriteString(upstream, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
			for err == nil {
				time.Sleep(time.Millisecond)
				_, err = io.WriteString(upstream, "5\r\nevent\r\n")
			}
		}()
		b := newProxy(pool.Options{Dial: func(context.Context, string, string) (net.Conn, error) { return conn, nil }})
		defer end(b)
		u := b.Forwarder("", configFor("http://192.0.2.1", func(c *UpstreamConfig) { c.IdleTimeoutMS = 100 }))
		ex := newExchange(t, request("GET", "/"))
		received := 0
		ex.OnBody = func(part []byte) { received += len(part) }
		forward(t, u, ex)
		ex.ReadToEnd()
		if err := ex.Response.CloseBodyStream(); err != nil {
			t.Error(err)
		}
		<-aborted
		if received == 0 {
			t.Error("nothing was read without the client")
		}
	})
}

// An ordinary event stream costs the upstream nothing while it is open. A language model's stream does.
func TestEventStreamsWithCostCountAsConnections(t *testing.T) {
	t.Parallel()
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}))
	defer upstream.Close()
	for _, onBody := range []func([]byte){nil, func([]byte) {}} {
		t.Run(fmt.Sprint("with cost ", onBody != nil), func(t *testing.T) {
			b := newTestProxy(t, pool.Options{})
			u := b.Forwarder("", configFor(upstream.URL, func(c *UpstreamConfig) {
				c.Connections = &pool.ConnectionsConfig{Max: 1, IdleTimeoutMS: 30_000}
			}))
			b.Retain([]*Forwarder{u})
			first := newExchange(t, request("GET", "/"))
			second := newExchange(t, request("GET", "/"))
			first.OnBody = onBody
			forward(t, u, first)
			_, err := u.Forward(t.Context(), second)
			if isRejected := err != nil; isRejected != (onBody != nil) {
				t.Errorf("with a cost %t: got %v for the next request", onBody != nil, err)
			}
			_ = first.Response.CloseBodyStream()
			_ = second.Response.CloseBodyStream()
		})
	}
}

// If the connection were returned to the pool twice, two clients could share it.
func TestClosingAResponseTwice(t *testing.T) {
	t.Parallel()
	released := make(chan struct{})
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.RemoteAddr+"\n")
		_ = http.NewResponseController(w).Flush()
		if r.URL.Path == "/open" {
			<-released
		}
		_, _ = w.Write(make([]byte, 2*transport.MaxBufferedBody)) // so that the response is streamed
	}))
	defer upstream.Close()
	defer close(released)
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(upstream.URL))
	read := func(ex *Exchange) string {
		t.Helper()
		forward(t, u, ex)
		address, err := bufio.NewReader(ex.Response.BodyStream()).ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		return address
	}
	first := newExchange(t, request("GET", "/"))
	address := read(first)
	body := first.Response.BodyStream().(io.ReadCloser)
	if _, err := io.Copy(io.Discard, body); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := body.Close(); err != nil {
			t.Error(err)
		}
	}
	second := newExchange(t, request("GET", "/open"))
	third := newExchange(t, request("GET", "/open"))
	if a, b := read(second), read(third); a != address || b == address {
		t.Errorf("the next two requests used the connections %q and %q, want %q and another one", a, b, address)
	}
	_ = second.Response.CloseBodyStream()
	_ = third.Response.CloseBodyStream()
}

// If an HTTP/2 stream were released twice, the second call would block, or allow more requests than connections.max.
func TestClosingAnHTTP2ResponseTwice(t *testing.T) {
	t.Parallel()
	url, _ := http2Upstream(t, false, func(w http.ResponseWriter, r *http.Request) {
		_, _ = w.Write(make([]byte, 2*transport.MaxBufferedBody)) // so that the response is streamed
		if r.URL.Path == "/open" {
			<-r.Context().Done()
		}
	})
	b := newTestProxy(t, pool.Options{})
	u := b.Forwarder("", configFor(url, func(c *UpstreamConfig) { c.Connections = &pool.ConnectionsConfig{Max: 1, IdleTimeoutMS: 30_000} }))
	b.Retain([]*Forwarder{u})
	first := newExchange(t, request("GET", "/"))
	second := newExchange(t, request("GET", "/open"))
	forward(t, u, first)
	body := first.Response.BodyStream().(io.ReadCloser)
	for range 2 {
		if err := body.Close(); err != nil {
			t.Error(err)
		}
	}
	forward(t, u, second)
	if _, err := u.Forward(t.Context(), newExchange(t, request("GET", "/"))); !errors.Is(err, ErrNoBackend) {
		t.Errorf("got %v for a second request at the same time, want %v", err, ErrNoBackend)
	}
	_ = second.Response.CloseBodyStream()
}

// bufferingClient is a client connection as fasthttp passes it for a body of known length. Write only buffers.
type bufferingClient struct{ sent, buffered bytes.Buffer }

func (c *bufferingClient) Write(p []byte) (int, error)         { return c.buffered.Write(p) }
func (c *bufferingClient) ReadFrom(r io.Reader) (int64, error) { return c.sent.ReadFrom(r) }

// Over HTTP/2, the stream can end long after its last byte. Until then, the request still has its permit.
func TestOnlyLastByteWaitsForEndOfHTTP2Stream(t *testing.T) {
	t.Parallel()
	const size = 2 * transport.MaxBufferedBody
	url, _ := http2Upstream(t, false, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(size))
		_, _ = w.Write(make([]byte, size))
	})
	ex := newExchange(t, get("/"))
	forward(t, newTestProxy(t, pool.Options{}).Forwarder("", configFor(url)), ex)
	defer ex.Response.CloseBodyStream()
	var client bufferingClient
	n, err := ex.Response.BodyStream().(io.WriterTo).WriteTo(&client)
	if n != size || err != nil || client.sent.Len() != size-1 || client.buffered.Len() != 1 {
		t.Errorf("got %d and %v; %d bytes were sent at once, and %d waited, want only the last one",
			n, err, client.sent.Len(), client.buffered.Len())
	}
}
