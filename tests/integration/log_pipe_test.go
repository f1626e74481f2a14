package integration

import (
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startWithFullLogPipe starts a node whose log goes to a pipe that is full, and that nobody reads. Its drain timeout of
// ten minutes cannot end a stop that hangs, because the harness kills the process after 45 s.
func startWithFullLogPipe(t *testing.T) (node *harness.Node, reader *os.File) {
	t.Helper()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	t.Cleanup(func() { _ = reader.Close() })
	fill(writer)

	config := harness.Config{
		Server: "drain_delay_ms: 0, drain_timeout_ms: 600000",
		Sections: `
routes:
  - {path: /, upstream: "http://127.0.0.1:1"}
`,
	}
	return harness.StartProcessWithLog(t, config.WithFreePorts(t), writer), reader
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
	node, reader := startWithFullLogPipe(t)

	_ = reader.Close()

	// Each request writes a line of the access log to the broken pipe.
	testutil.Eventually(t, "log lines are dropped and counted", func() bool {
		node.Get("/")
		return node.Metrics().Sum("gateway_log_dropped_total") > 0
	})
	if got := node.Get("/health").Status; got != 200 {
		t.Errorf("/health: got status %d, want 200", got)
	}
}

func TestFullLogPipeDoesNotPreventStop(t *testing.T) {
	t.Parallel()
	node, _ := startWithFullLogPipe(t)

	node.Stop()
	if code := node.ExitCode(); code != 0 {
		t.Errorf("got exit code %d, want 0; below 0, the node did not stop and had to be killed", code)
	}
}
