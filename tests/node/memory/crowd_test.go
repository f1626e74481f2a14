//go:build !race

package memory

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// No limit for one address stops a crowd, so the node's own budgets must. The crowd fills the cache, the buffers, the
// requests and the connections at the same time. The node must survive that on one core, serve its other upstream
// without collecting garbage all the time, and recover when clients leave.
//
// The test is not parallel, because it needs more than 10,000 file descriptors.
func TestCrowdCannotExhaustTheNode(t *testing.T) {
	if !*inContainer {
		t.Skip("NOT RUN: many addresses that fill all budgets of a node (make test-memory runs it)")
	}

	const (
		bytesPerRequest = 100 << 10 // repeats requestBytes of node/memory.go on purpose
		firstStreams    = 1000      // the node has room for 1,843 requests
		furtherStreams  = 7000      // with the first ones, more than twice the node's 3,686 connections
	)

	tests := []struct {
		name            string
		protocol        protocol
		requestsPerConn int
	}{
		{"h1", h1, 1},
		{"h1-tls", h1TLS, 1},
		{"h2-tls", h2TLS, 1},
		{"h2-tls-multiplexed", h2TLS, 50},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			otherRoute := fmt.Sprintf(`  - {path: "/other/*", upstream: "http://%s"}`, startUpstream(t))
			node := startNodeOnOneCore(t, test.protocol, otherRoute)
			idleNode := startNodeOnOneCore(t, test.protocol, otherRoute)
			crowd := &crowd{node: node, requestsPerConn: test.requestsPerConn}

			// An event stream needs no more than the node plans for a request.
			before := node.settledBytes()
			streams := crowd.openStreams("GET", firstStreams)
			if len(streams) != firstStreams {
				t.Fatalf("an empty node has accepted %d event streams, want %d", len(streams), firstStreams)
			}
			perStream := (node.settledBytes() - before) / firstStreams
			if perStream > bytesPerRequest {
				t.Errorf("an event stream holds %d KiB, want at most %d KiB", perStream>>10, bytesPerRequest>>10)
			}

			// The crowd asks for far more than the container can hold.
			crowd.fillCache(400 << 20)
			crowd.beginUploads(500)
			accepted := firstStreams + len(crowd.openStreams("GET", furtherStreams))
			held := node.settledBytes()
			t.Logf("%d event streams of %d KiB; %d MiB held", accepted, perStream>>10, held>>20)

			// The bulkhead has kept room for the upstream's ordinary requests. The crowd takes that too, with streams
			// that answer a POST, which count as ordinary requests.
			for len(crowd.openStreams("POST", 1)) > 0 {
			}

			// No timeout expires, so a request that had to wait for the crowd would get no response at all.
			checkUsualSpeed(node, idleNode, "/plain/", 503)
			checkUsualSpeed(node, idleNode, "/other/", 200)

			// When clients leave, their upstream is served again.
			for _, stream := range streams[:200] {
				_ = stream.Close()
			}
			client := testutil.Must(node.connect())
			testutil.Eventually(t, "the crowd's upstream is served again", func() bool {
				status, err := client.exchange(request{target: "/plain/"})
				return err == nil && status == 200
			})
			checkUsualSpeed(node, idleNode, "/plain/", 200)

			t.Logf("%d MiB resident at most", node.peakBytes()>>20)
		})
	}
}

// startNodeOnOneCore starts a node in a container, where its garbage collector has no core to itself.
func startNodeOnOneCore(t *testing.T, p protocol, routes string) *node {
	t.Helper()
	node := startNode(t, p, routes)
	node.docker("update", "--cpuset-cpus", "0", node.container) // the runtime adapts GOMAXPROCS within a second
	return node
}

// checkUsualSpeed sends small requests to a full node, which must all get the wanted status. They may take twice the
// CPU time that an idle node needs to forward them, and none may stall for a second. The two nodes take turns, so a
// busy machine affects both alike.
func checkUsualSpeed(full, idle *node, target string, wantStatus int) {
	t := full.t
	t.Helper()
	const requests = 20_000 // enough that a single garbage collection does not decide the result

	fullClient := testutil.Must(full.connect())
	idleClient := testutil.Must(idle.connect())
	fullBefore := full.cpuTime()
	idleBefore := idle.cpuTime()

	var longestWait, longestUsualWait time.Duration
	for range requests {
		start := time.Now()
		checkStatus(t, fullClient, wantStatus, request{target: target})
		longestWait = max(longestWait, time.Since(start))

		start = time.Now()
		checkStatus(t, idleClient, 200, request{target: target})
		longestUsualWait = max(longestUsualWait, time.Since(start))
	}

	// The idle node's longest wait shows how long the machine pauses a process. That is a few ms on a quiet one.
	if allowed := time.Second + 10*longestUsualWait; longestWait > allowed {
		t.Errorf("%s: a %d has taken %s, want at most %s", target, wantStatus, longestWait, allowed)
	}

	used := (full.cpuTime() - fullBefore) / requests
	usual := (idle.cpuTime() - idleBefore) / requests
	t.Logf("%s: a %d takes %s of CPU time, and a 200 of an idle node %s", target, wantStatus, used, usual)
	if used > 2*usual {
		t.Errorf("%s: a %d takes %s of CPU time, want at most twice the usual %s", target, wantStatus, used, usual)
	}
}

// crowd is clients from so many addresses that no limit for one address applies. They keep their connections until the
// test ends, also after a refusal.
type crowd struct {
	node            *node
	requestsPerConn int

	transports []*http.Transport // each has one connection
	requests   int               // how often nextTransport was called
}

// nextTransport returns the connection for the next request.
func (c *crowd) nextTransport() *http.Transport {
	const addresses = 32

	if c.requests%c.requestsPerConn == 0 {
		address := net.IPv4(127, 0, 1, byte(1+len(c.transports)%addresses))
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: address}}
		transport := &http.Transport{
			DialContext:           dialer.DialContext,
			ForceAttemptHTTP2:     c.node.protocol.isHTTP2,
			MaxConnsPerHost:       1,
			TLSClientConfig:       &tls.Config{InsecureSkipVerify: true},
			ResponseHeaderTimeout: 6 * testutil.Timeout,
		}
		c.node.t.Cleanup(transport.CloseIdleConnections)
		c.transports = append(c.transports, transport)
	}

	c.requests++
	return c.transports[len(c.transports)-1]
}

// newRequest converts a request for net/http. It is canceled when the test ends.
func (c *crowd) newRequest(r request) *http.Request {
	scheme := "http://"
	if c.node.protocol.isTLS {
		scheme = "https://"
	}

	req := testutil.Must(http.NewRequestWithContext(c.node.t.Context(), r.method, scheme+c.node.addr+r.target, nil))
	for field := range slices.Chunk(r.allFields(), 2) {
		req.Header.Set(field[0], field[1])
	}
	return req
}

// openStreams tries to open event streams, 100 at a time, and returns the ones that the node has accepted.
func (c *crowd) openStreams(method string, count int) (accepted []io.Closer) {
	var (
		running sync.WaitGroup
		mu      sync.Mutex
	)
	permits := make(chan struct{}, 100)

	for range count {
		permits <- struct{}{}
		transport := c.nextTransport()
		req := c.newRequest(request{method: method, target: "/plain/", reply: reply{Events: true, Body: 10}})

		running.Go(func() {
			defer func() { <-permits }()

			resp, err := transport.RoundTrip(req)
			if err != nil {
				return // a full node closes connections that have not sent a request yet
			}
			if resp.StatusCode != http.StatusOK {
				_, _ = io.Copy(io.Discard, resp.Body) // keeps the connection open
				_ = resp.Body.Close()
				return
			}

			mu.Lock()
			defer mu.Unlock()
			accepted = append(accepted, resp.Body)
		})
	}

	running.Wait()
	return accepted
}

// fillCache asks for storable responses that have a total size in bytes.
func (c *crowd) fillCache(total int) {
	const size = 60 << 10
	client := testutil.Must(c.node.connect())

	for i := range total / size {
		// The second request moves the response into the protected segment of the cache.
		storable := request{target: fmt.Sprint("/cache/", i), reply: reply{Body: size}}
		checkStatus(c.node.t, client, 200, storable)
		checkStatus(c.node.t, client, 200, storable)
	}
}

// beginUploads starts uploads of 4 MiB on a route with retries, for which the node buffers bodies. It returns when each
// has sent its first MiB, after which it stalls.
func (c *crowd) beginUploads(count int) {
	t := c.node.t
	var sending sync.WaitGroup

	for range count {
		body, writer := io.Pipe()
		t.Cleanup(func() { _ = body.Close() })

		transport := c.nextTransport()
		req := c.newRequest(request{method: "PUT", target: "/retry/"})
		req.Body = body
		req.ContentLength = 4 << 20
		go func() {
			resp, err := transport.RoundTrip(req)
			if err == nil {
				_ = resp.Body.Close()
			}
		}()

		sending.Go(func() {
			timeout := time.AfterFunc(6*testutil.Timeout, func() { _ = body.Close() })
			defer timeout.Stop()

			if _, err := writer.Write(filler[:1<<20]); err != nil {
				t.Errorf("the node has not read the first MiB of an upload: %v", err)
			}
		})
	}
	sending.Wait()
}
