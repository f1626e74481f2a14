package compose

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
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
		downloads       = 12    // arbitrary: a sample for the bytes per download
		requestsInStack = 12288 // max_in_flight of three gateways
	)
	programBytes := map[string]int{
		"nginx":   1 * gib, // with all its connections; see mem_limit in docker-compose.yml
		"gateway": int(sum(s.query(t, `max(go_gc_gomemlimit_bytes{job="gateway"})`))),
	}
	transfersPerAddress := map[string]int{
		"nginx":   2048, // limit_conn in nginx.conf
		"gateway": 1024, // max_in_flight_per_client
	}

	// Each download stalls after 20 of its 200 MiB.
	for range downloads {
		resp := testutil.Must(testutil.Client.Get(fmt.Sprintf("%s/flaky/x?size=%d", s.URL, 200*mib)))
		defer resp.Body.Close()
		testutil.Must(io.CopyN(io.Discard, resp.Body, 20*mib))
	}

	for service, program := range programBytes {
		perDownload := waitForFullBuffers(t, s.containers(service), downloads) / downloads
		t.Logf("%s: %d MiB for the program, and %d KiB for each download", service, program/mib, perDownload/kib)

		// A request can stall in both directions. A program of 0 bytes means that the query has found nothing.
		needed := program + transfersPerAddress[service]*2*perDownload
		if limit := s.memoryLimit(service); program == 0 || needed > limit {
			t.Errorf("%s: one address can fill %d MiB, want at most the limit, %d MiB", service, needed/mib, limit/mib)
		}

		// There is only one nginx, so it must also survive stalled downloads from any number of addresses.
		needed = program + requestsInStack*perDownload
		if limit := s.memoryLimit(service); service == "nginx" && needed > limit {
			t.Errorf("nginx: downloads can fill %d MiB, want at most the limit, %d MiB", needed/mib, limit/mib)
		}
	}

	// A client that stops acknowledging keeps a whole send buffer, but that grows only with a long round trip.
	// The third value of tcp_wmem is its largest size.
	sendBuffer := testutil.Must(strconv.Atoi(s.exec("nginx", "cut -f 3 /proc/sys/net/ipv4/tcp_wmem")))
	if limit := s.memoryLimit("nginx"); programBytes["nginx"]+transfersPerAddress["nginx"]*sendBuffer > limit {
		t.Errorf("nginx: send buffers of %d KiB do not fit into the limit, %d MiB", sendBuffer/kib, limit/mib)
	}
}

// memoryLimit returns the mem_limit of a service in bytes.
func (s *stack) memoryLimit(service string) int {
	s.t.Helper()
	limit := docker(s.t, "inspect", "--format", "{{.HostConfig.Memory}}", s.containers(service)[0])
	return testutil.Must(strconv.Atoi(limit))
}

// waitForFullBuffers returns the bytes in the TCP sockets of containers, once each download has a socket with unsent
// data, and the sum has not grown for a second.
func waitForFullBuffers(t *testing.T, containers []string, downloads int) (most int) {
	t.Helper()
	processes := strings.Fields(docker(t, append([]string{"inspect", "--format", "{{.State.Pid}}"}, containers...)...))

	testutil.Eventually(t, "the socket buffers are full", func() bool {
		harness.Sleep(t.Context(), time.Second)

		var total, stalled int
		for _, socket := range readSockets(processes) {
			total += socket.unsent + socket.unread
			if socket.unsent > 0 {
				stalled++
			}
		}

		hasGrown := total > most
		most = max(most, total)
		return stalled >= downloads && !hasGrown
	})
	return most
}

// socket has the bytes that `ss -t` prints as Send-Q and Recv-Q.
type socket struct{ unsent, unread int }

// readSockets returns the TCP sockets in the network namespaces of processes.
func readSockets(processes []string) (sockets []socket) {
	for _, pid := range processes {
		for _, table := range testutil.Must(filepath.Glob("/proc/" + pid + "/net/tcp*")) {
			_, rows, _ := strings.Cut(string(testutil.Must(os.ReadFile(table))), "\n") // after the heading

			for row := range strings.Lines(rows) {
				var s socket
				testutil.Must(fmt.Sscanf(strings.Fields(row)[4], "%x:%x", &s.unsent, &s.unread))
				sockets = append(sockets, s)
			}
		}
	}
	return sockets
}
