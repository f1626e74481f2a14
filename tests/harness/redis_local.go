//go:build !containers

package harness

import (
	"os/exec"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// UsesContainers reports whether the tests were built with the tag containers, as `make test-integration` does.
const UsesContainers = false

// StartRedis runs a server until the test ends: redis-server if it is installed, and otherwise an embedded one. With
// the build tag containers, testcontainers runs the server instead.
func StartRedis(tb testing.TB) *Redis {
	tb.Helper()
	if _, err := exec.LookPath(RedisProgram()); err == nil {
		return StartRedisServer(tb, testutil.Ports(tb, 1)[0])
	}
	return startEmbeddedRedis(tb)
}
