package harness

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Require skips a test that needs programs which are not installed. part says in plain words what
// cannot be tested, such as "Redis Sentinel".
func Require(tb testing.TB, part string, programs ...string) {
	tb.Helper()
	var missing []string
	for _, program := range programs {
		if program == "redis-server" {
			program = RedisProgram()
		}
		if _, err := exec.LookPath(program); err != nil {
			missing = append(missing, program)
		}
	}

	if len(missing) > 0 {
		NotRun(tb, part, "no "+strings.Join(missing, ", no "))
	}
}

// RedisProgram returns the server that is installed: Redis or Valkey.
func RedisProgram() string {
	for _, name := range []string{"redis-server", "valkey-server"} {
		if _, err := exec.LookPath(name); err == nil {
			return name
		}
	}
	return "redis-server"
}

// RequireRealRedis skips a test if [StartRedis] would start an embedded server, which lacks many commands.
func RequireRealRedis(tb testing.TB, part string) {
	tb.Helper()
	if !UsesContainers {
		Require(tb, part, "redis-server")
	}
}

// NotRun skips a test that this machine cannot run, and says why. `make test` lists the skipped tests at its end. With
// CI=true the test fails instead: CI must run everything.
func NotRun(tb testing.TB, part, reason string) {
	tb.Helper()
	testutil.NotRun(tb, part, reason)
}

// RequireRelease skips a test of what `make build` and `make release` have built, if RELEASE_BINARY does not name the
// binary. `make test-release` and `make test-docs` set it.
func RequireRelease(tb testing.TB) (binary string) {
	tb.Helper()
	binary = os.Getenv("RELEASE_BINARY")
	if binary == "" {
		NotRun(tb, "tests of a release", "RELEASE_BINARY is not set")
	}
	return binary
}
