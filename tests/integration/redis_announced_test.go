package integration

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// As at Azure, the certificate has only the host name of the URL, but the cluster announces IP addresses.
func TestTLSRedisClusterThatAnnouncesAddressesNeedsOnlyItsURL(t *testing.T) {
	t.Parallel()
	requireRedisSetting(t, "Redis over TLS", "tls-port")
	certificate, key := testutil.WriteCertificateFor(t, t.TempDir(), "localhost")
	port := testutil.Ports(t, 1)[0]
	args := append(redisTLSArgs(port, certificate, key), "--tls-cluster", "yes", "--cluster-announce-ip", "127.0.0.1")
	harness.StartRedisCluster(t, 1, args...)

	config := redisclient.DefaultConfig()
	config.URL = secret.String(fmt.Sprintf("rediss://localhost:%d", port))
	config.Mode = redisclient.ModeCluster
	config.TLS.CAFile = certificate

	checkRedisStores(t, config)
}

// The certificate has only the host name of the sentinel, which announces the master by its IP address.
func TestTLSMasterThatIsAnnouncedByAddressIsAccepted(t *testing.T) {
	t.Parallel()
	requireRedisSetting(t, "Redis over TLS", "tls-port")
	certificate, key := testutil.WriteCertificateFor(t, t.TempDir(), "localhost")
	ports := testutil.Ports(t, 4) // a plain port and a TLS port for each server
	masterPort, sentinelPort := ports[2], ports[3]
	harness.StartRedisServer(t, ports[0], redisTLSArgs(masterPort, certificate, key)...)

	file := filepath.Join(t.TempDir(), "sentinel.conf")
	monitor := fmt.Appendf(nil, "sentinel monitor main 127.0.0.1 %d 1\n", masterPort)
	if err := os.WriteFile(file, monitor, 0o600); err != nil {
		t.Fatal(err)
	}
	args := []string{file, "--sentinel", "--tls-replication", "yes"}
	harness.StartRedisServer(t, ports[1], append(args, redisTLSArgs(sentinelPort, certificate, key)...)...)

	config := redisclient.DefaultConfig()
	config.Addrs = []string{fmt.Sprintf("localhost:%d", sentinelPort)}
	config.Mode = redisclient.ModeSentinel
	config.MasterName = "main"
	config.TLS = redisclient.TLSConfig{Enabled: true, CAFile: certificate}

	checkRedisStores(t, config)
}

// redisTLSArgs returns the arguments that give redis-server a TLS port with a self-signed certificate.
func redisTLSArgs(port int, certificate, key string) []string {
	return []string{
		"--tls-port", strconv.Itoa(port),
		"--tls-cert-file", certificate,
		"--tls-key-file", key,
		"--tls-ca-cert-file", certificate,
		"--tls-auth-clients", "no",
	}
}

// checkRedisStores checks that a client with this configuration can write a key, at a server that it knows by
// its IP address.
func checkRedisStores(t *testing.T, config redisclient.Config) {
	t.Helper()
	config.TimeoutMS = 60_000 // the machine may be busy

	// The servers do not listen on the IPv6 address of localhost.
	var hasDialedIP atomic.Bool
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		host, port, _ := net.SplitHostPort(addr)
		if host == "127.0.0.1" {
			hasDialedIP.Store(true)
		}
		return new(net.Dialer).DialContext(ctx, network, "127.0.0.1:"+port)
	}
	client := testutil.Must(redisclient.New(config, dial, nil))
	defer client.Close()

	if err := client.Set(t.Context(), "key", "value", 0).Err(); err != nil {
		t.Errorf("cannot write a key: %v", err)
	}
	if !hasDialedIP.Load() {
		t.Error("the client has not connected to an announced IP address")
	}
}
