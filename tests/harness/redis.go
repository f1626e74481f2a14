package harness

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Redis is a server that keeps nothing on disk. [StartRedis] says where it runs.
type Redis struct {
	Addr    string
	Client  *redis.Client
	Process *Process // is nil unless the server is a redis-server process
	Env     []string // is added to the environment of a redis-server process when it starts again

	tb     testing.TB
	server redisServer
	log    testutil.Buffer
}

// redisServer is one way to run Redis: as a process, in a container or embedded in the test. Its methods are described
// at [Redis].
type redisServer interface {
	start()
	stop()
	pause()
	resume()
}

// newRedis returns a Redis that still needs its server, and that stops with the test.
func newRedis(tb testing.TB, port int) *Redis {
	r := &Redis{tb: tb, Addr: testutil.Loopback(port)}
	r.Client = redis.NewClient(&redis.Options{
		Addr:                     r.Addr,
		MaxRetries:               -1,
		DialerRetries:            1,
		DialTimeout:              testutil.Timeout,
		ReadTimeout:              testutil.Timeout,
		WriteTimeout:             testutil.Timeout,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})

	tb.Cleanup(func() {
		_ = r.Client.Close()
		r.Stop()
		if tb.Failed() {
			logFailed(tb, "Redis on "+r.Addr, &r.log)
		}
	})
	return r
}

// Start starts a stopped server again, empty and on the same address.
func (r *Redis) Start() {
	r.tb.Helper()
	r.server.start()
}

// Stop kills the server. Connections break and its data is lost.
func (r *Redis) Stop() { r.server.stop() }

// Pause makes the server hang: connections stay open, and requests wait until Resume.
func (r *Redis) Pause() {
	r.tb.Helper()
	r.server.pause()
}

// Resume undoes Pause. The server then handles the requests that it has received meanwhile.
func (r *Redis) Resume() {
	r.tb.Helper()
	r.server.resume()
}

func (r *Redis) waitForPing() {
	r.tb.Helper()
	testutil.Eventually(r.tb, "Redis responds on "+r.Addr, func() bool {
		return isListening(r.Addr) && r.Client.Ping(context.Background()).Err() == nil
	})
}

// Configure sets options of a real Redis, given as alternating names and values. A "maxmemory" of "1" (byte) makes
// Redis full, so that it refuses writes or evicts keys. "0" removes the limit.
func (r *Redis) Configure(options ...string) {
	r.tb.Helper()
	for option := range slices.Chunk(options, 2) {
		if err := r.Client.ConfigSet(r.tb.Context(), option[0], option[1]).Err(); err != nil {
			r.tb.Fatalf("cannot configure Redis: %v", err)
		}
	}
}

// Info returns a section of INFO from a real Redis.
func (r *Redis) Info(section string) string {
	r.tb.Helper()
	text, err := r.Client.Info(context.Background(), section).Result()
	if err != nil {
		r.tb.Fatalf("cannot read INFO %s: %v", section, err)
	}
	return text
}

var scriptCalls = regexp.MustCompile(`cmdstat_(?:evalsha|eval):calls=(\d+)`)

// Scripts returns how many scripts clients have run.
func (r *Redis) Scripts() int {
	r.tb.Helper()
	if embedded, ok := r.server.(*embeddedRedis); ok {
		return int(embedded.scripts.Load())
	}

	sum := 0
	for _, match := range scriptCalls.FindAllStringSubmatch(r.Info("commandstats"), -1) {
		calls, err := strconv.Atoi(match[1])
		if err != nil {
			r.tb.Fatal(err)
		}
		sum += calls
	}
	return sum
}
