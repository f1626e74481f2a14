//go:build linux

package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	event         = `data: {"choices":[{"delta":{"content":"word"}}]}` + "\n\n"
	eventInterval = 20 * time.Millisecond // as from a language model
	eventStreams  = 200
)

// startContentServer starts the upstream for large bodies and event streams, and returns its address.
func startContentServer(tb testing.TB) string {
	mux := http.NewServeMux()
	zeros := make([]byte, 256<<10)
	mux.HandleFunc("/route/0/bytes/{n}", func(w http.ResponseWriter, r *http.Request) {
		_, err := io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Length", r.PathValue("n"))
		w.Header().Set("Content-Type", "application/octet-stream")
		for left, _ := strconv.Atoi(r.PathValue("n")); left > 0 && err == nil; left -= len(zeros) {
			_, err = w.Write(zeros[:min(left, len(zeros))])
		}
	})
	mux.HandleFunc("/route/0/events", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		w.Header().Set("X-Accel-Buffering", "no") // for nginx
		for ticks := time.Tick(eventInterval); r.Context().Err() == nil; <-ticks {
			_, _ = io.WriteString(w, event) // the client counts what arrives
			_ = http.NewResponseController(w).Flush()
		}
	})
	server := httptest.NewServer(mux)
	tb.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// newClient returns a client that speaks HTTP/2 over TLS, and HTTP/1.1 without. network can slow its connections down,
// or is nil.
func newClient(network func(*net.TCPConn) net.Conn) *http.Client {
	return &http.Client{
		Timeout: time.Minute,
		Transport: &http.Transport{
			ForceAttemptHTTP2: true,
			TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
			DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
				if err != nil || network == nil {
					return conn, err
				}
				return network(conn.(*net.TCPConn)), nil
			},
		},
	}
}

func bytesURL(scheme string, p proxy, size int) string {
	return fmt.Sprintf("%s://%s/route/0/bytes/%d", scheme, p.Addr, size)
}

// get returns an error unless the response has this size.
func get(client *http.Client, url string, size int) error {
	resp, err := client.Get(url)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	n, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, resp.Body, make([]byte, min(size, 256<<10)))
	if err == nil && (resp.StatusCode != http.StatusOK || int(n) != size || (resp.TLS != nil && resp.ProtoMajor != 2)) {
		return fmt.Errorf("%s: got %s %s with %d bytes, want %d", url, resp.Proto, resp.Status, n, size)
	}
	return err
}

func check(tb testing.TB, p proxy, err error) {
	if err != nil {
		tb.Errorf("%s: %v", p.name, err)
	}
}

// cpuDuring returns the CPU time that the proxy uses while f runs.
func (p proxy) cpuDuring(f func()) time.Duration {
	before := p.CPU()
	f()
	after := p.CPU()
	return after - before
}

// responsesOverTLS measures the microseconds of CPU per response, with 4 connections of 16 streams. All proxies use the
// same cipher.
func responsesOverTLS(size int) func(testing.TB, proxy) float64 {
	return func(tb testing.TB, p proxy) float64 {
		return measureHTTP2(tb, p.Proxy, []string{
			"-c", "4", "-m", "16", "-D", fmt.Sprint(duration().Milliseconds(), "ms"),
			"--tls13-ciphers", "TLS_AES_128_GCM_SHA256", bytesURL("https", p, size),
		})
	}
}

// receiveEvents returns the microseconds of CPU per event. Opening the streams does not count.
func receiveEvents(tb testing.TB, p proxy) float64 {
	client := newClient(nil)
	var received byteCounter
	for range eventStreams {
		resp, err := client.Get("http://" + p.Addr + "/route/0/events")
		if err != nil || resp.StatusCode != http.StatusOK {
			tb.Fatalf("%s: cannot open an event stream: %v, %v", p.name, resp, err)
		}
		defer resp.Body.Close()
		go io.Copy(&received, resp.Body) //nolint:errcheck // it ends with Close
	}
	time.Sleep(duration() / 4)
	received.Store(0)
	cpu := p.cpuDuring(func() { time.Sleep(duration()) })
	return float64(cpu.Microseconds()) / float64(received.Load()/int64(len(event)))
}

type byteCounter struct{ atomic.Int64 }

// Write implements [io.Writer].
func (c *byteCounter) Write(b []byte) (int, error) {
	c.Add(int64(len(b)))
	return len(b), nil
}

// download returns the milliseconds of CPU per GiB.
func download(tb testing.TB, p proxy) float64 {
	client := newClient(nil)
	gib := duration().Seconds()
	defer client.CloseIdleConnections()
	size := int(gib * (1 << 30))
	used := p.cpuDuring(func() { check(tb, p, get(client, bytesURL("http", p, size), size)) })
	return benchenv.Milliseconds(used) / gib
}

// requestBesideDownload returns the median time of small requests in milliseconds, while a download fills their
// connection.
func requestBesideDownload(tb testing.TB, p proxy) float64 {
	client := newClient(newSlowConn)
	defer client.CloseIdleConnections()
	large, err := client.Get(bytesURL("https", p, 1<<30))
	if err != nil {
		tb.Fatalf("%s: %v", p.name, err)
	}
	defer large.Body.Close()
	go io.Copy(io.Discard, large.Body) //nolint:errcheck // it ends with Close
	time.Sleep(duration() / 2)         // all buffers fill up
	var requests sync.WaitGroup
	times := make([]float64, 5)
	for i := range times {
		requests.Go(func() {
			start := time.Now()
			check(tb, p, get(client, bytesURL("https", p, 1<<10), 1<<10))
			times[i] = benchenv.Milliseconds(time.Since(start))
		})
		time.Sleep(duration() / 20)
	}
	requests.Wait()
	return results.Quartiles(times).Median
}

// uploadFromFarAway returns the time of an upload in milliseconds, on a connection that is open already.
func uploadFromFarAway(tb testing.TB, p proxy) float64 {
	client := newClient(newDistantConn)
	url := bytesURL("https", p, 1)
	size := 8 << 20
	defer client.CloseIdleConnections()
	if *quick {
		size = 128 << 10
	}
	check(tb, p, get(client, url, 1))
	start := time.Now()
	resp, err := client.Post(url, "application/octet-stream", bytes.NewReader(make([]byte, size)))
	if err != nil || resp.StatusCode != http.StatusOK {
		tb.Fatalf("%s: the upload has failed: %v, %v", p.name, resp, err)
	}
	defer resp.Body.Close()
	return benchenv.Milliseconds(time.Since(start))
}
