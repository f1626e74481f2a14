package compose

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	kib = 1 << 10
	mib = 1 << 20
	gib = 1 << 30
)

// testSocketBuffers starts downloads quickly, so that Linux grows their buffers, and then stops reading. The buffers
// count toward the memory limits, so all requests of one address must fit beside the programs.
func (s *stack) testSocketBuffers(t *testing.T) {
	const (
		downloads          = 12
		requestsPerAddress = 1024 // limit_conn in default.conf
		programBytes       = gib  // a gateway's GOMEMLIMIT, and what nginx needs with all its connections
	)

	for range downloads {
		resp := testutil.Must(http.Get(fmt.Sprintf("%s/flaky/x?size=%d", s.URL, 200*mib)))
		defer resp.Body.Close()
		testutil.Must(io.CopyN(io.Discard, resp.Body, 20*mib))
	}

	for _, service := range []string{"nginx", "gateway"} {
		containers := s.containers(service)
		perDownload := waitForFullBuffers(t, containers) / downloads
		t.Logf("%s: %d KiB for each download", service, perDownload/kib)

		// A request can stall in both directions.
		needed := programBytes + requestsPerAddress*2*perDownload
		limit := testutil.Must(strconv.Atoi(docker(t, "inspect", "--format", "{{.HostConfig.Memory}}", containers[0])))
		if needed > limit {
			t.Errorf("%s: one address can fill %d MiB, want at most the limit of %d MiB", service, needed/mib, limit/mib)
		}
	}
}

// waitForFullBuffers returns the bytes in the TCP sockets of containers, as soon as these have stopped growing.
func waitForFullBuffers(t *testing.T, containers []string) (most int) {
	t.Helper()
	testutil.Eventually(t, "the socket buffers are full", func() bool {
		before := most

		sum := 0
		for _, container := range containers {
			sum += queuedBytes(t, container)
		}

		most = max(most, sum)
		return most > mib && most == before
	})
	return most
}

// queuedBytes returns the sum of Recv-Q and Send-Q that `ss -t` would print in a container.
func queuedBytes(t *testing.T, container string) (sum int) {
	t.Helper()
	table := docker(t, "run", "--rm", "--network", "container:"+container, "--entrypoint", "sh", image("nginx"),
		"-c", "cat /proc/net/tcp*")

	for line := range strings.Lines(table) {
		var unsent, unread int
		if _, err := fmt.Sscanf(strings.Fields(line)[4], "%x:%x", &unsent, &unread); err == nil { // not a heading
			sum += unsent + unread
		}
	}
	return sum
}
