package harness

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const sentinels = 3

// StartSentinels starts a replica of r, and sentinels that make the replica the master, called
// "main", one second after r has stopped. It returns the addresses of the sentinels.
func (r *Redis) StartSentinels() []string {
	r.tb.Helper()
	host, port, _ := net.SplitHostPort(r.Addr)
	StartRedisServer(r.tb, testutil.Ports(r.tb, 1)[0], "--replicaof", host+" "+port)
	r.Client.ConfigSet(r.tb.Context(), "repl-diskless-sync-delay", "0")
	testutil.Eventually(r.tb, "the replica is up to date", func() bool {
		return strings.Contains(r.Info("replication"), "state=online")
	})

	var all []*Redis
	var addrs []string
	for _, own := range testutil.Ports(r.tb, sentinels) {
		file := filepath.Join(r.tb.TempDir(), "sentinel.conf")
		config := fmt.Sprintf("bind 127.0.0.1\nport %d\n", own) +
			fmt.Sprintf("sentinel monitor main %s %s %d\n", host, port, sentinels/2+1) +
			"sentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 2000\n"
		if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
			r.tb.Fatal(err)
		}

		sentinel := newRedis(r.tb, own)
		sentinel.server = &redisProcess{redis: sentinel, args: []string{file, "--sentinel"}}
		sentinel.Start()
		all = append(all, sentinel)
		addrs = append(addrs, sentinel.Addr)
	}

	for _, sentinel := range all {
		testutil.Eventually(r.tb, "the sentinel knows the replica and the other sentinels", func() bool {
			return strings.Contains(sentinel.Info("sentinel"), fmt.Sprintf("slaves=1,sentinels=%d", sentinels))
		})
	}
	return addrs
}
