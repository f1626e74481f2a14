package operations

import (
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node whose port is taken says which one it is. TestMain fails if one of these three nodes leaves a goroutine.
func TestFailedStartReleasesEverything(t *testing.T) {
	t.Parallel()
	occupied, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer occupied.Close()
	_, port, _ := net.SplitHostPort(occupied.Addr().String())

	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			path := filepath.Join(t.TempDir(), "config.yaml")
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}

			_, err := node.New(node.Options{
				Path:   path,
				Log:    io.Discard,
				Lookup: func(string) (string, bool) { return "", false },
			})

			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("New returns %v, want %q", err, want)
			}
		})
	}

	f("server: {host: 127.0.0.1, port: "+port+"}\nadmin: off", "cannot listen on server.host, server.port")
	f("server: {host: 127.0.0.1, port: 0}\nadmin: {port: "+port+"}", "cannot listen on admin.host, admin.port")
	f(`cluster: {bind: "127.0.0.1:`+port+`"}`, "cannot start gossip")
}

// For drain_delay_ms the port stays open, /ready says that the node stops, and each response closes
// its connection. The delay is ten minutes here, so the node is still draining when the test kills it.
func TestDrainingNodeServesRequests(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	node := harness.StartProcess(t, nodetest.ConfigFile(`routes: [{path: "/x", upstream: "`+upstream.URL+`"}]`,
		"drain_delay_ms: 600000", "drain_timeout_ms: 700000"))
	defer node.Kill()

	// Each client sends requests until three responses have closed its connection, which they do only while draining.
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			client := http.Client{Timeout: testutil.Timeout, Transport: &http.Transport{}}
			defer client.CloseIdleConnections()

			for closed := 0; closed < 3; {
				resp, err := client.Get(node.URL("/x"))
				if err != nil {
					t.Errorf("a request is lost: %v", err)
					return
				}
				_, _ = io.Copy(io.Discard, resp.Body)
				_ = resp.Body.Close()
				if resp.StatusCode != http.StatusOK {
					t.Errorf("got status %d, want 200", resp.StatusCode)
				}
				if resp.Close {
					closed++
				}
			}
		})
	}
	// The signal must arrive under load. Any number of requests would show that.
	testutil.Eventually(t, "the clients send requests", func() bool { return upstream.Count() > 20 })

	node.Signal(syscall.SIGTERM)
	testutil.Eventually(t, "/ready has status 503", func() bool { return node.Get("/ready").Status == 503 })
	clients.Wait()
}

func TestStopWaitsForRequestsInFlight(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.BasicRoutes, "drain_timeout_ms: 600000")
	release := nodetest.HoldRequest(t, node, upstream, "/open/x")

	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		node.Stop()
	}()
	nodetest.WaitForLog(t, node, `"message":"stopping"`)

	release().CheckStatus(t, "the request in flight", 200)
	<-stopped
}

// nginx forwards requests with HTTP/1.0 by default. It would take the end of the connection for the end of the body.
func TestStopWaitsForStreamsToHTTP10Clients(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes, "drain_timeout_ms: 600000")
	stopped := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		nodetest.SendEvent(w, "first")
		select {
		case <-stopped:
		case <-time.After(time.Second): // a node that does not wait stops sooner
		}
		nodetest.SendEvent(w, "last")
	})

	_, r := nodetest.Dial(t, node, "GET /open/x HTTP/1.0\r\nHost: a\r\n\r\n")
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}

	node.Stop()
	close(stopped)

	if body, err := io.ReadAll(resp.Body); string(body) != "firstlast" || err != nil {
		t.Errorf("got %q and error %v, want both events", body, err)
	}
}

// The collector accepts connections but never responds. The node gives up on it long before drain_timeout_ms, or else
// Stop would block for ten minutes. Either of two messages may report the lost span.
func TestStopWithHangingTraceCollector(t *testing.T) {
	t.Parallel()
	collector, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer collector.Close()
	node, _ := nodetest.Start(t, `
otel: {endpoint: "`+collector.Addr().String()+`", sample_ratio: 1}
routes: [{path: "/open/*", upstream: "${UPSTREAM}"}]
`, "drain_timeout_ms: 600000")
	node.Get("/open/x")

	node.Stop()

	if node.Log.Line("failed to flush traces on shutdown") == "" && node.Log.Line("trace spans dropped") == "" {
		t.Error("the log does not say that spans are lost")
	}
}

func TestAdminPortListensOnlyOnLoopbackByDefault(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, "server: {port: 0, drain_delay_ms: 0}\nadmin: {port: 0}") // the data port is public

	// This is the address of the listening socket. For all interfaces, it would be 0.0.0.0 or ::.
	if addr, err := netip.ParseAddrPort(node.Admin); err != nil || !addr.Addr().IsLoopback() {
		t.Errorf("the admin port listens on %s", node.Admin)
	}
}

// If the process ended at once, nginx's next connection would wait for a removed container, and could be dropped.
func TestNodeOutlivesItsPort(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, nodetest.ConfigFile(`routes: []`, "drain_delay_ms: 1000"))
	node.Get("/health") // a node that has not begun to serve has nothing to drain

	began := time.Now()
	node.Stop()

	want := 2 * time.Second // the delay, and a second with a closed port
	if got := time.Since(began); got < want {
		t.Errorf("the node has stopped after %s, want at least %s", got, want)
	}
}
