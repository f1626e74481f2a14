package harness

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Redis is a server that keeps nothing on disk: redis-server if it is installed, otherwise an
// embedded one.
type Redis struct {
	Addr    string
	Client  *redis.Client
	Process *Process // of redis-server; nil: the server is embedded
	Env     []string // added to the environment of redis-server when it starts again

	tb       testing.TB
	args     []string             // of redis-server
	embedded *miniredis.Miniredis // nil: redis-server is used
	scripts  atomic.Int64         // scripts that the embedded server has run
	paused   sync.RWMutex         // locked for writing while the embedded server is paused
	isPaused bool
	log      testutil.Buffer // of redis-server
}

// StartRedis runs a server until the test ends.
func StartRedis(tb testing.TB) *Redis {
	tb.Helper()
	if _, err := exec.LookPath(redisProgram()); err == nil {
		return StartRedisServer(tb, testutil.Ports(tb, 1)[0])
	}
	return startEmbeddedRedis(tb)
}

func startEmbeddedRedis(tb testing.TB) *Redis {
	tb.Helper()
	r := newRedis(tb, testutil.Ports(tb, 1)[0])
	r.embedded = miniredis.NewMiniRedis()
	r.Start()
	return r
}

// StartRedisServer runs redis-server, which must be installed (see [Require]), with more arguments.
// The first one may be the path of a configuration file.
func StartRedisServer(tb testing.TB, port int, args ...string) *Redis {
	tb.Helper()
	dir := tb.TempDir() // before newRedis, so that it is removed after the server has stopped
	r := newRedis(tb, port)
	if len(args) > 0 && !strings.HasPrefix(args[0], "--") {
		r.args, args = args[:1:1], args[1:]
	}
	r.args = append(r.args,
		"--bind", "127.0.0.1", "--port", strconv.Itoa(port), "--save", "", "--appendonly", "no", "--dir", dir)
	r.args = append(r.args, args...)
	r.Start()
	return r
}

// StartRedisCluster runs a Redis Cluster without replicas.
func StartRedisCluster(tb testing.TB, masters int) (servers []*Redis) {
	tb.Helper()
	const slots = 16384
	ports := testutil.Ports(tb, 2*masters) // for clients and for the other servers
	for i := range masters {
		master := StartRedisServer(tb, ports[i], "--cluster-enabled", "yes", "--cluster-port", strconv.Itoa(ports[masters+i]))
		for _, command := range [][]any{
			{"cluster", "addslotsrange", i * slots / masters, (i+1)*slots/masters - 1},
			{"cluster", "meet", "127.0.0.1", ports[0], ports[masters]},
		} {
			if err := master.Client.Do(tb.Context(), command...).Err(); err != nil {
				tb.Fatalf("cannot form a Redis Cluster: %v", err)
			}
		}
		servers = append(servers, master)
	}
	for _, master := range servers {
		testutil.Eventually(tb, master.Addr+" sees the whole cluster", func() bool {
			return strings.Contains(master.Client.ClusterInfo(tb.Context()).Val(), "cluster_state:ok")
		})
	}
	return servers
}

func newRedis(tb testing.TB, port int) *Redis {
	r := &Redis{tb: tb, Addr: testutil.Loopback(port)}
	r.Client = redis.NewClient(&redis.Options{
		Addr: r.Addr, MaxRetries: -1, DialerRetries: 1,
		DialTimeout: testutil.Timeout, ReadTimeout: testutil.Timeout, WriteTimeout: testutil.Timeout,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})
	tb.Cleanup(func() {
		_ = r.Client.Close()
		r.Stop()
		if tb.Failed() {
			logFailed(tb, "redis-server on "+r.Addr, &r.log)
		}
	})
	return r
}

// Start starts a stopped server again, empty and on the same address.
func (r *Redis) Start() {
	r.tb.Helper()
	if r.embedded != nil {
		r.startEmbedded()
		return
	}
	cmd := exec.Command(redisProgram(), r.args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), r.Env...), &r.log, &r.log
	r.Process = Spawn(r.tb, cmd)
	testutil.Eventually(r.tb, "redis-server responds on "+r.Addr, func() bool {
		return isListening(r.Addr) && r.Client.Ping(context.Background()).Err() == nil
	})
}

func (r *Redis) startEmbedded() {
	r.tb.Helper()
	r.embedded.FlushAll()
	testutil.Eventually(r.tb, "the port of the embedded Redis is free", func() bool {
		return r.embedded.StartAddr(r.Addr) == nil
	})
	// Redis runs the scripts that arrive during a pause in their order. Here each connection has a goroutine, so they
	// take turns: a channel serves its senders first in, first out.
	embedded, turn := r.embedded.Server(), make(chan struct{}, 1)
	var hasTurn atomic.Pointer[server.Peer]
	embedded.SetPreHook(func(peer *server.Peer, command string, args ...string) (isHandled bool) {
		if !strings.HasPrefix(strings.ToLower(command), "eval") || hasTurn.Load() == peer {
			r.paused.RLock()
			defer r.paused.RUnlock()
			return false
		}
		turn <- struct{}{}
		hasTurn.Store(peer)
		r.scripts.Add(1)
		embedded.Dispatch(peer, append([]string{command}, args...)) // calls this hook again
		hasTurn.Store(nil)
		<-turn
		return true
	})
}

// Stop ends the server at once. Connections break and its data is lost.
func (r *Redis) Stop() {
	switch {
	case r.embedded != nil:
		r.Resume() // or Close would wait for requests that wait for Resume
		r.embedded.Close()
	case r.Process != nil:
		r.Process.Kill()
	}
}

// Pause makes the server hang: connections stay open, and requests wait until Resume.
func (r *Redis) Pause() {
	r.tb.Helper()
	if r.embedded == nil {
		r.Signal(syscall.SIGSTOP)
		return
	}
	r.paused.Lock()
	r.isPaused = true
}

// Resume ends Pause. The server then handles the requests that it has received meanwhile.
func (r *Redis) Resume() {
	r.tb.Helper()
	switch {
	case r.embedded == nil:
		r.Signal(syscall.SIGCONT)
	case r.isPaused:
		r.isPaused = false
		r.paused.Unlock()
	}
}

// Signal sends a signal to redis-server.
func (r *Redis) Signal(signal syscall.Signal) {
	r.tb.Helper()
	if r.Process.HasExited() {
		r.tb.Fatal("cannot signal redis-server: it has exited")
	}
	r.Process.Signal(signal)
}

// Configure sets options of redis-server, given as alternating names and values.
func (r *Redis) Configure(options ...string) {
	r.tb.Helper()
	for option := range slices.Chunk(options, 2) {
		if err := r.Client.ConfigSet(r.tb.Context(), option[0], option[1]).Err(); err != nil {
			r.tb.Fatalf("cannot configure Redis: %v", err)
		}
	}
}

// Info returns a section of INFO of redis-server.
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
	if r.embedded != nil {
		return int(r.scripts.Load())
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
