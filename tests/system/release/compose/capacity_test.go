package compose

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testNginxCapacity compares the limits of nginx and the gateways. nginx does not know the upstream of a request, so if
// it were full first, a service that hangs would take all routes down before any bulkhead could refuse a request.
func (s *stack) testNginxCapacity(t *testing.T) {
	file := string(testutil.Must(os.ReadFile(filepath.Join(s.dir, "deploy/nginx/nginx.conf"))))
	requestsPerGateway := findNumber(t, s.compose("logs", "gateway"), `"max_in_flight":(\d+)`)
	requests := 3 * requestsPerGateway // the stack has three gateways

	// Each connection of a client needs another one to a gateway, and both are open files.
	connections := 2 * (findNumber(t, file, `limit_conn total (\d+);`) + findNumber(t, file, `operators (\d+);`))

	for directive, want := range map[string]int{
		"limit_conn total":     requests,
		"worker_connections":   connections,
		"worker_rlimit_nofile": connections,
	} {
		if got := findNumber(t, file, directive+` (\d+);`); got < want {
			t.Errorf("%s is %d, want at least %d", directive, got, want)
		}
	}
}

// findNumber returns the number that the group of a pattern matches first.
func findNumber(t *testing.T, text, pattern string) int {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if match == nil {
		t.Fatalf("nothing matches %s", pattern)
	}
	return testutil.Must(strconv.Atoi(match[1]))
}
