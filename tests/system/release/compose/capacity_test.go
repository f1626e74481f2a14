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
	nginxFile := func(name string) string {
		return string(testutil.Must(os.ReadFile(filepath.Join(s.dir, "deploy/nginx", name))))
	}
	requestsPerGateway := findNumber(t, s.compose("logs", "gateway"), `"max_in_flight":(\d+)`)
	requests := 3 * requestsPerGateway // the stack has three gateways

	// Each request has two connections, from the client and to a gateway, and each is an open file. nginx closes new
	// ones when only a sixteenth is free.
	connections := 2 * requests * 16 / 15

	for _, limit := range []struct {
		file, directive string
		want            int
	}{
		{"default.conf", "limit_conn total", requests},
		{"nginx.main", "worker_connections", connections},
		{"nginx.main", "worker_rlimit_nofile", connections},
	} {
		if got := findNumber(t, nginxFile(limit.file), limit.directive+` (\d+);`); got < limit.want {
			t.Errorf("%s is %d, but three gateways need %d", limit.directive, got, limit.want)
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
