package machines

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A master that is cut off must stop writing, or it and its successor would each admit the whole of every limit. A real
// partition needs root, so the test first pauses the replicas and then kills the master.
func TestCutOffMasterStopsWriting(t *testing.T) {
	t.Parallel()
	require(t, "a partition of the three machines", "redis-server", "redis-cli", "envsubst", "openssl")
	s := newSetup(t, nil)
	s.secrets = "export REDIS_PASSWORD=for-gateways\nexport REDIS_ADMIN_PASSWORD=for-operators\n"
	machines := s.installMachines()
	master := machines[0]
	replicas := machines[1:]
	signal := func(signal syscall.Signal) {
		for _, m := range replicas {
			if err := m.running["redis-server"].Process.Signal(signal); err != nil {
				t.Fatal(err)
			}
		}
	}
	awaitWrite := func(m *machine, want string) { // with a script, as the gateways write
		t.Helper()
		testutil.Eventually(t, m.address+" answers a write with "+want, func() bool {
			return strings.Contains(m.redis("6379", "eval", "return redis.call('set', KEYS[1], 1)", "1", "gateway:a"), want)
		})
	}
	awaitWrite(master, "OK")
	// A busy machine stretches the time that the test measures, so it checks the setting instead.
	if got := master.redis("6379", "config", "get", "min-replicas-max-lag"); !strings.HasSuffix(got, "\n3") {
		t.Errorf("got %q, want the 3 seconds of the guide", got)
	}

	signal(syscall.SIGSTOP)
	cutAt := time.Now()
	awaitWrite(master, "NOREPLICAS")
	t.Logf("the master refuses writes after %s", time.Since(cutAt))
	signal(syscall.SIGCONT)
	awaitWrite(master, "OK")

	waitForMaster(t, machines...)
	for _, m := range replicas {
		m.start("redis-sentinel")
	}
	for _, m := range replicas {
		testutil.Eventually(t, "the sentinel knows both replicas and the other sentinel", func() bool {
			return strings.Contains(m.redis("26379", "info", "sentinel"), "slaves=2,sentinels=2")
		})
	}
	master.kill("redis-server")
	cutAt = time.Now()
	successor, _ := waitForMaster(t, replicas...)
	awaitWrite(successor, "OK")
	t.Logf("the successor writes after %s", time.Since(cutAt))
}
