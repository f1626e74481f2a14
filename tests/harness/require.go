package harness

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Require skips a test that needs programs which are not installed. part says in plain words what
// cannot be tested, such as "Redis Sentinel".
func Require(tb testing.TB, part string, programs ...string) {
	tb.Helper()
	var missing []string
	for _, program := range programs {
		if program == "redis-server" {
			program = redisProgram()
		}
		if _, err := exec.LookPath(program); err != nil {
			missing = append(missing, program)
		}
	}
	if len(missing) > 0 {
		NotRun(tb, part, "no "+strings.Join(missing, ", no "))
	}
}

// redisProgram returns the server that is installed: Redis or Valkey.
func redisProgram() string {
	for _, name := range []string{"redis-server", "valkey-server"} {
		if _, err := exec.LookPath(name); err == nil {
			return name
		}
	}
	return "redis-server"
}

// NotRun skips a test that this machine cannot run, and says why. `make test` prints these lines at
// its end. With CI=true the test fails instead: CI must run everything.
func NotRun(tb testing.TB, part, reason string) {
	tb.Helper()
	line := fmt.Sprintf("NOT RUN: %s (%s)", part, reason)
	if os.Getenv("CI") == "true" {
		tb.Fatal(line)
	}
	if path := os.Getenv("NOT_RUN_FILE"); path != "" {
		file, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		if err == nil {
			_, err = fmt.Fprintln(file, line)
			_ = file.Close()
		}
		if err != nil {
			tb.Fatalf("cannot report %q: %v", line, err)
		}
	}
	tb.Skip(line)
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
