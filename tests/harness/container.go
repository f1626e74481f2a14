//go:build containers

package harness

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/log"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// StartContainer runs an image with testcontainers until the test ends, and reports its output if the test fails.
func StartContainer(
	tb testing.TB, image string, options ...testcontainers.ContainerCustomizer,
) testcontainers.Container {
	tb.Helper()
	RequireContainers(tb)

	output := new(containerLog)
	tb.Cleanup(func() {
		if tb.Failed() {
			logFailed(tb, image, &output.Buffer)
		}
	})

	options = append(options, testcontainers.WithLogger(log.NewNoopLogger()), testcontainers.WithLogConsumers(output))
	started, err := testcontainers.Run(context.Background(), image, options...)
	testcontainers.CleanupContainer(tb, started, testcontainers.StopTimeout(0))
	if err != nil {
		tb.Fatalf("cannot start %s: %v", image, err)
	}
	return started
}

// containerLog collects the output of a container.
type containerLog struct{ testutil.Buffer }

func (l *containerLog) Accept(line testcontainers.Log) { _, _ = l.Write(line.Content) }

// WithPort publishes a port of a container, such as "80/tcp", on 127.0.0.1. Other machines cannot reach it.
func WithPort(containerPort string, hostPort int) testcontainers.CustomizeRequestOption {
	return func(req *testcontainers.GenericContainerRequest) error {
		binding := network.PortBinding{HostIP: netip.MustParseAddr("127.0.0.1"), HostPort: strconv.Itoa(hostPort)}
		req.ExposedPorts = append(req.ExposedPorts, containerPort)

		earlier := req.HostConfigModifier
		req.HostConfigModifier = func(config *container.HostConfig) {
			if earlier != nil {
				earlier(config)
			}
			if config.PortBindings == nil {
				config.PortBindings = network.PortMap{}
			}
			config.PortBindings[network.MustParsePort(containerPort)] = []network.PortBinding{binding}
		}
		return nil
	}
}

// WithHostNetwork lets a container share the addresses and ports of this machine. That works only on Linux.
func WithHostNetwork() testcontainers.CustomizeRequestOption {
	return testcontainers.WithHostConfigModifier(func(config *container.HostConfig) { config.NetworkMode = "host" })
}

// RequireContainers fails the test if this machine cannot run containers. It must precede any use of testcontainers.
func RequireContainers(tb testing.TB) {
	tb.Helper()
	if err := prepareContainers(); err != nil {
		tb.Fatal(err)
	}
}

var prepareContainers = sync.OnceValue(func() error {
	if reason := MissingForContainers(ComposeImage("redis")); reason != "" {
		return fmt.Errorf("cannot run containers: %s; `make test` needs none", reason)
	}

	// Inside a container, testcontainers would look for published ports at the address of the Docker bridge. But
	// WithPort publishes them only on loopback.
	if err := os.Setenv("TESTCONTAINERS_HOST_OVERRIDE", "127.0.0.1"); err != nil {
		return err
	}

	// The reaper only removes the containers of an interrupted run, so the tests also work without its image.
	const reaperIsOff = "TESTCONTAINERS_RYUK_DISABLED"
	reaperImage := testcontainers.ReaperDefaultImage //nolint:staticcheck // deprecated, but has no public replacement
	if os.Getenv(reaperIsOff) == "" && MissingForContainers(reaperImage) != "" {
		return os.Setenv(reaperIsOff, "true")
	}
	return nil
})

// Docker runs a command of the docker program, which must succeed, and returns its output.
func Docker(tb testing.TB, args ...string) string {
	tb.Helper()
	out, err := exec.Command("docker", args...).CombinedOutput()
	if err != nil {
		tb.Fatalf("docker %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}
