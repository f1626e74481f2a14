package machines

import (
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A master that is cut off must stop writing, or it and its successor would each admit the whole of every limit.
func TestCutOffMasterStopsWriting(t *testing.T) {
	runIsolated(t, "a partition of the three machines", testCutOffMaster)
}

func testCutOffMaster(t *testing.T) {
	setup := newSetup(t, nil) // the files as they are shipped
	// Only Redis and the sentinels run, so two arbitrary passwords are all the secrets.
	setup.secrets = "export REDIS_PASSWORD=for-gateways\nexport REDIS_ADMIN_PASSWORD=for-operators\n"
	machines := bootServers(t)
	setup.installRedis(machines)
	master := machines[0]
	replicas := machines[1:]
	waitForWriteReply(t, master, "OK")

	// A busy machine stretches the time that the test measures, so it checks the setting instead.
	if got := master.redis(redisPort, "config get min-replicas-max-lag"); !strings.HasSuffix(got, "\n3") {
		t.Errorf("got %q, want the 3 seconds of the guide", got)
	}

	// The master's side of a partition: it refuses writes while no replica has answered for 3 s, because redis.conf has
	// min-replicas-to-write 1.
	master.disconnect()
	cutAt := time.Now()
	waitForWriteReply(t, master, "NOREPLICAS")
	t.Logf("the master refuses writes after %s", time.Since(cutAt))

	// When the partition heals, it writes again.
	master.connect()
	waitForWriteReply(t, master, "OK")
	waitForMaster(t, machines...)

	// The other side: its two sentinels elect a successor, which accepts writes with the one replica that is left.
	for _, replica := range replicas {
		replica.run("systemctl start redis-sentinel")
	}
	for _, replica := range replicas {
		testutil.Eventually(t, "the sentinel knows both replicas and the other sentinel", func() bool {
			return strings.Contains(replica.redis(sentinelPort, "info sentinel"), "slaves=2,sentinels=2")
		})
	}

	master.disconnect()
	cutAt = time.Now()

	successor, _ := waitForMaster(t, replicas...)
	waitForWriteReply(t, successor, "OK")
	t.Logf("the successor writes after %s", time.Since(cutAt))
	waitForWriteReply(t, master, "NOREPLICAS")
}

// waitForWriteReply writes to a machine's Redis with a script, as the gateways do, until the reply contains want.
func waitForWriteReply(t *testing.T, m *machine, want string) {
	t.Helper()
	testutil.Eventually(t, m.address+" answers a write with "+want, func() bool {
		reply := m.redis(redisPort, `eval "return redis.call('set', KEYS[1], 1)" 1 gateway:a`)
		return strings.Contains(reply, want)
	})
}
