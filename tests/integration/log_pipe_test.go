package integration

import (
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startWithPipe starts a node whose log goes to a pipe.
func startWithPipe(t *testing.T) (n *harness.Node, reader *os.File) {
	t.Helper()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	t.Cleanup(func() { _ = reader.Close() })
	fill(writer)

	ports := testutil.Ports(t, 2)
	return harness.StartProcessWithLog(t, harness.Config{
		Port:      ports[0],
		AdminPort: ports[1],
		Server:    "drain_delay_ms: 0, drain_timeout_ms: 600000",
		Routes:    []string{`path: "/", upstream: "http://127.0.0.1:1"`},
	}, writer), reader
}

// fill writes to a pipe until it is full.
func fill(pipe *os.File) {
	for line := make([]byte, 4096); ; {
		_ = pipe.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
		if _, err := pipe.Write(line); err != nil {
			return
		}
	}
}

// The log reader of a container engine or of a shell pipe can end before the gateway.
func TestNodeSurvivesEndOfLogReader(t *testing.T) {
	t.Parallel()
	n, reader := startWithPipe(t)

	_ = reader.Close()
	testutil.Eventually(t, "log lines are dropped and counted", func() bool {
		n.Get("/")
		return n.Metrics().Sum("gateway_log_dropped_total") > 0
	})
	if got := n.Get("/health").Status; got != 200 {
		t.Errorf("/health: got status %d, want 200", got)
	}
}

func TestFullLogPipeDoesNotPreventStop(t *testing.T) {
	t.Parallel()
	n, _ := startWithPipe(t)

	n.Stop()
	if code := n.ExitCode(); code != 0 {
		t.Errorf("got exit code %d, want 0; below 0, the node did not stop and had to be killed", code)
	}
}
