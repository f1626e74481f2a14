//go:build linux

package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	addresses   = 32 // of clients, so that no limit for one client applies
	cachedBytes = 60 << 10
	uploadBytes = 4 << 20 // announced; a quarter is sent
)

func startUpstream(tb testing.TB) *httptest.Server {
	mux := http.NewServeMux()
	cached := make([]byte, cachedBytes)
	mux.HandleFunc("/cached/", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(cachedBytes))
		_, _ = w.Write(cached)
	})
	mux.HandleFunc("/upload", func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	mux.HandleFunc("/events", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = io.WriteString(w, "data: hello\n\n")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
	upstream := httptest.NewServer(mux)
	tb.Cleanup(upstream.CloseClientConnections)
	return upstream
}

// clients send the load. They keep their connections, also after a refusal.
type clients struct {
	ctx      context.Context
	cancel   func()
	url      string
	protocol protocol
	uploads  atomic.Int64 // in progress

	transports []*http.Transport // one for each connection
	requests   int
}

func newClients(ctx context.Context, url string, p protocol) *clients {
	c := &clients{url: url, protocol: p}
	c.ctx, c.cancel = context.WithCancel(ctx)
	return c
}

func (c *clients) close() {
	c.cancel()
	for _, t := range c.transports {
		t.CloseIdleConnections()
	}
}

// next returns the connection for the next request.
func (c *clients) next() *http.Transport {
	c.requests++
	if (c.requests-1)%c.protocol.streamsPerConn == 0 {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(1+len(c.transports)%addresses))}}
		c.transports = append(c.transports, &http.Transport{
			DialContext:           dialer.DialContext,
			ForceAttemptHTTP2:     c.protocol.isHTTP2,
			MaxConnsPerHost:       1,
			TLSClientConfig:       &tls.Config{InsecureSkipVerify: true},
			ResponseHeaderTimeout: time.Minute,
		})
	}
	return c.transports[len(c.transports)-1]
}

// send returns the body of a 200, or nil.
func (c *clients) send(t *http.Transport, method, path string, body io.Reader) io.ReadCloser {
	req, _ := http.NewRequestWithContext(c.ctx, method, c.url+path, body) // the URL is valid
	if body != nil {
		req.ContentLength = uploadBytes
	}
	resp, err := t.RoundTrip(req)
	if err != nil {
		return nil
	}
	if resp.StatusCode != http.StatusOK {
		discard(resp.Body)
		return nil
	}
	return resp.Body
}

func discard(body io.ReadCloser) {
	if body != nil {
		_, _ = io.Copy(io.Discard, body)
		body.Close()
	}
}

// openStreams tries to open n event streams, 100 at a time, and returns the ones that were accepted.
func (c *clients) openStreams(n int) (open []io.Closer) {
	var all sync.WaitGroup
	var mu sync.Mutex
	permits := make(chan struct{}, 100)
	for range n {
		permits <- struct{}{}
		t := c.next()
		all.Go(func() {
			defer func() { <-permits }()
			if stream := c.send(t, http.MethodGet, "/events", nil); stream != nil {
				mu.Lock()
				defer mu.Unlock()
				open = append(open, stream)
			}
		})
	}
	all.Wait()
	return open
}

// fillCache requests responses of this many bytes in total. It repeats each request, so that the cache keeps them.
func (c *clients) fillCache(bytes int) {
	t := c.next()
	for i := range 2 * bytes / cachedBytes {
		discard(c.send(t, http.MethodGet, fmt.Sprint("/cached/", i/2), nil))
	}
}

// beginUploads returns when n uploads have sent their first part or were refused.
func (c *clients) beginUploads(n int) {
	var begun sync.WaitGroup
	for range n {
		begun.Add(1)
		c.uploads.Add(1)
		t := c.next()
		body := &slowBody{left: uploadBytes / 4, onPause: sync.OnceFunc(begun.Done)}
		go func() {
			defer body.onPause()
			defer c.uploads.Add(-1)
			discard(c.send(t, http.MethodPut, "/upload", body))
		}()
	}
	begun.Wait()
}

// slowBody has a first part, and then a byte every two seconds, which is within the read timeout of the gateway.
type slowBody struct {
	left    int // of the first part
	onPause func()
}

func (b *slowBody) Read(p []byte) (int, error) {
	if n := min(b.left, len(p)); n > 0 {
		b.left -= n
		return n, nil
	}
	b.onPause()
	time.Sleep(2 * time.Second)
	return 1, nil
}
