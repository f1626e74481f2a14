package compose

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func TestMain(m *testing.M) {
	code := m.Run()
	_ = os.RemoveAll(buildContext())
	os.Exit(code)
}

// composeCommand is the installed version of Docker Compose, or nil.
var composeCommand = sync.OnceValue(func() []string {
	for _, command := range [][]string{{"docker", "compose"}, {"docker-compose"}} {
		if exec.Command(command[0], append(command[1:], "version")...).Run() == nil {
			return command
		}
	}
	return nil
})

// missing says what this machine lacks to run the tests, or is empty.
var missing = sync.OnceValue(func() string {
	if reason := harness.MissingForContainers(image("redis"), image("nginx"), image("prom/prometheus")); reason != "" {
		return reason
	}
	if composeCommand() == nil {
		return "no docker compose"
	}

	// The engine may run elsewhere, for example if this is a container itself.
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	dir, err := filepath.Abs(".")
	findFile := exec.CommandContext(ctx, "docker", "run", "--rm", "--network", "none", "-v", dir+":/tests:ro",
		"--entrypoint", "test", image("redis"), "-e", "/tests/doc.go")
	if err != nil || findFile.Run() != nil {
		return "Docker cannot mount directories of this machine"
	}
	return ""
})

// image returns the image with this name, in the version that docker-compose.yml pins.
func image(name string) string { return harness.ComposeImage(name) }

// requireDocker skips the test if this machine cannot run containers.
func requireDocker(t testing.TB) {
	t.Helper()
	if reason := missing(); reason != "" {
		harness.NotRun(t, "container tests", reason)
	}
}

// docker runs a docker command that must succeed and returns what it printed.
func docker(t testing.TB, args ...string) string {
	t.Helper()
	out, err := exec.Command("docker", args...).CombinedOutput()
	if err != nil {
		t.Fatalf("docker %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}
