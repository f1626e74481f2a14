//go:build containers

package harness

import (
	"testing"

	"github.com/testcontainers/testcontainers-go"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// UsesContainers reports whether the tests were built with the tag containers, as `make test-integration` does.
const UsesContainers = true

// redisContainer runs the Redis image that docker-compose.yml names. Each start creates a new container.
type redisContainer struct {
	redis     *Redis
	port      int                      // on this machine; it stays the same, so that nodes find the next container
	container testcontainers.Container // is nil while the server is stopped
}

// StartRedis runs a server in a container until the test ends.
func StartRedis(tb testing.TB) *Redis {
	tb.Helper()
	port := testutil.Ports(tb, 1)[0]
	r := newRedis(tb, port)
	r.server = &redisContainer{redis: r, port: port}
	r.Start()
	return r
}

func (c *redisContainer) start() {
	tb := c.redis.tb
	tb.Helper()
	c.container = StartContainer(tb, ComposeImage("redis"),
		testcontainers.WithCmd("redis-server", "--protected-mode", "no", "--save", ""),
		WithPort("6379/tcp", c.port))
	c.redis.waitForPing()
}

func (c *redisContainer) stop() {
	if c.container == nil {
		return
	}
	if err := testcontainers.TerminateContainer(c.container, testcontainers.StopTimeout(0)); err != nil {
		c.redis.tb.Errorf("cannot remove the Redis container: %v", err)
	}
	c.container = nil
}

func (c *redisContainer) pause()  { Docker(c.redis.tb, "pause", c.container.GetContainerID()) }
func (c *redisContainer) resume() { Docker(c.redis.tb, "unpause", c.container.GetContainerID()) }
