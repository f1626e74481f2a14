package harness

import (
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// redisProcess runs the redis-server that is installed on this machine.
type redisProcess struct {
	redis *Redis
	args  []string
}

// StartRedisServer runs redis-server, which must be installed (see [Require]), with more arguments.
// The first one may be the path of a configuration file.
func StartRedisServer(tb testing.TB, port int, args ...string) *Redis {
	tb.Helper()
	dir := tb.TempDir() // before newRedis, so that it is removed after the server has stopped

	var configFile []string
	if len(args) > 0 && !strings.HasPrefix(args[0], "--") {
		configFile = args[:1]
		args = args[1:]
	}
	defaults := []string{
		"--bind", "127.0.0.1",
		"--port", strconv.Itoa(port),
		"--save", "",
		"--appendonly", "no",
		"--dir", dir,
	}

	r := newRedis(tb, port)
	r.server = &redisProcess{redis: r, args: slices.Concat(configFile, defaults, args)}
	r.Start()
	return r
}

// StartRedisCluster runs a Redis Cluster without replicas. Each server gets the further arguments.
func StartRedisCluster(tb testing.TB, masters int, args ...string) (servers []*Redis) {
	tb.Helper()
	const slots = 16384
	ports := testutil.Ports(tb, 2*masters) // for clients and for the other servers
	for i := range masters {
		clusterPort := strconv.Itoa(ports[masters+i])
		clusterArgs := []string{"--cluster-enabled", "yes", "--cluster-port", clusterPort}
		master := StartRedisServer(tb, ports[i], slices.Concat(clusterArgs, args)...)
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

func (p *redisProcess) start() {
	r := p.redis
	r.tb.Helper()

	cmd := exec.Command(RedisProgram(), p.args...)
	cmd.Env = append(os.Environ(), r.Env...)
	cmd.Stdout = &r.log
	cmd.Stderr = &r.log
	r.Process = Spawn(r.tb, cmd)
	r.waitForPing()
}

func (p *redisProcess) stop() {
	if p.redis.Process != nil {
		p.redis.Process.Kill()
	}
}

func (p *redisProcess) pause()  { p.redis.Signal(syscall.SIGSTOP) }
func (p *redisProcess) resume() { p.redis.Signal(syscall.SIGCONT) }

// Signal sends a signal to redis-server.
func (r *Redis) Signal(signal syscall.Signal) {
	r.tb.Helper()
	if r.Process.HasExited() {
		r.tb.Fatal("cannot signal redis-server: it has exited")
	}
	r.Process.Signal(signal)
}
