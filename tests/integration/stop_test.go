package integration

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// strictClient sends requests on keep-alive connections, and expects a response to each. It opens a new
// connection only after a response that closes the old one.
//
// When the port closes, the kernel may reset a connection that the gateway has not accepted yet. The
// client accepts that once, because no request is lost: the test compares the responses with what the
// upstream received. It also accepts that the gateway closes a connection which was idle during the whole
// drain delay, as happens to a client on a busy machine.
type strictClient struct {
	addr, path string
	responses  atomic.Int64
}

const drainDelay = 500 * time.Millisecond

var errNeverAccepted = errors.New("connection reset before the first request was read")

// run sends requests until the port refuses connections.
func (c *strictClient) run() error {
	for wasReset := false; ; {
		err := c.useConnection()
		switch {
		case errors.Is(err, syscall.ECONNREFUSED):
			return nil
		case errors.Is(err, errNeverAccepted) && !wasReset:
			wasReset = true
		case err != nil:
			return err
		}
	}
}

// useConnection sends requests on one connection until a response closes it.
func (c *strictClient) useConnection() error {
	conn, err := net.Dial("tcp", c.addr)
	if errors.Is(err, syscall.ECONNRESET) {
		return errNeverAccepted
	}
	if err != nil {
		return err
	}
	defer conn.Close()

	reader := bufio.NewReader(conn)
	previous := time.Now()
	for request := 1; ; request++ {
		sent := time.Now()
		resp, err := c.send(conn, reader)
		if request == 1 && errors.Is(err, syscall.ECONNRESET) {
			return errNeverAccepted
		}
		if err != nil && time.Since(previous) > drainDelay {
			return nil
		}
		if err != nil {
			return fmt.Errorf("no response to request %d of a connection: %w", request, err)
		}

		if _, err := io.Copy(io.Discard, resp.Body); err != nil {
			return fmt.Errorf("incomplete response to request %d of a connection: %w", request, err)
		}
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("request %d of a connection: status %d", request, resp.StatusCode)
		}

		c.responses.Add(1)
		if resp.Close {
			return nil
		}
		previous = sent
	}
}

// send sends one request, and reads the head of its response.
func (c *strictClient) send(conn net.Conn, reader *bufio.Reader) (*http.Response, error) {
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	if _, err := fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: test\r\n\r\n", c.path); err != nil {
		return nil, err
	}
	return http.ReadResponse(reader, nil)
}

// Eight clients keep sending until the port is closed. Each request gets its response, and the node exits normally.
func TestSIGTERMUnderLoadLosesNoRequest(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := harness.Config{
		Server:   fmt.Sprintf("drain_delay_ms: %d, drain_timeout_ms: 60000", drainDelay.Milliseconds()),
		Upstream: upstream.URL,
		Sections: `
routes:
  - {path: "/free/*", upstream: "${UPSTREAM}"}
`,
	}
	node := harness.StartProcess(t, config.WithFreePorts(t).YAML()) // no other test may get the port once it is closed

	// Slow enough that requests are in progress at the signal.
	client := strictClient{addr: node.Addr, path: "/free/x?delay_ms=20"}
	var clients sync.WaitGroup
	for range 8 {
		clients.Go(func() {
			if err := client.run(); err != nil {
				t.Errorf("a client lost a request: %v", err)
			}
		})
	}
	// The number is arbitrary. It only shows that the load has begun.
	testutil.Eventually(t, "clients receive responses", func() bool { return client.responses.Load() > 50 })

	node.Signal(syscall.SIGTERM)
	if code := node.ExitCode(); code != 0 {
		t.Errorf("exit code %d after SIGTERM, want 0", code)
	}

	clients.Wait()
	if got := int(client.responses.Load()); got != upstream.Count() {
		t.Errorf("clients received %d responses, but the upstream %d requests", got, upstream.Count())
	}
}

// A killed node cannot announce that it is leaving. The others notice that it no longer responds.
func TestKilledNodeIsRemovedFromCluster(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	nodes := harness.StartProcesses(t, 2, harness.Config{
		Upstream: upstream.URL,
		Sections: `
routes:
  - {path: "/free/*", upstream: "${UPSTREAM}"}
`,
	})

	nodes[1].Kill()
	harness.WaitForMembers(t, nodes[:1])
	testutil.Eventually(t, "gateway_cluster_nodes is 1", func() bool {
		return nodes[0].Metrics().Sum("gateway_cluster_nodes") == 1
	})

	if got := nodes[0].Get("/free/x").Status; got != http.StatusOK {
		t.Errorf("the other node returned status %d, want 200", got)
	}
}
