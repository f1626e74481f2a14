package integration

import (
	"strconv"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// If the limiter cannot verify Redis or Redis has no TLS, it limits locally and logs why. It never
// falls back to plain text.
func TestRedisOverTLS(t *testing.T) {
	t.Parallel()
	requireRedisSetting(t, "Redis over TLS", "tls-port")

	const burst = 10
	trusted, key := testutil.WriteCertificate(t, t.TempDir(), "redis")
	untrusted, _ := testutil.WriteCertificate(t, t.TempDir(), "redis")
	ports := testutil.Ports(t, 2)
	tlsPort := ports[1]
	redis := harness.StartRedisServer(t, ports[0], "--tls-port", strconv.Itoa(tlsPort),
		"--tls-auth-clients", "no", "--tls-cert-file", trusted, "--tls-key-file", key)

	start := func(t *testing.T, port int, caFile string, timeout int) *testLimiter {
		t.Helper()
		c := redisclient.DefaultConfig()
		c.Addrs = []string{testutil.Loopback(port)}
		c.TimeoutMS = timeout
		c.TLS = redisclient.TLSConfig{Enabled: true, CAFile: caFile}
		return startLimiter(t, c, nil)
	}

	t.Run("TrustedCertificate", func(t *testing.T) {
		t.Parallel()
		l := start(t, tlsPort, trusted, noTimeout)
		l.waitForRedis()

		b := limiter.Bucket{Limit: hourly("trusted", burst), Key: "ann"}
		if got := l.allow(2*burst, b); got != burst || tokensLeft(t, redis, b) != 0 {
			t.Errorf("%d requests passed and Redis has %d tokens left, want %d and 0",
				got, tokensLeft(t, redis, b), burst)
		}
	})

	for _, test := range []struct {
		name, caFile, cause string
		port, timeout       int
	}{
		{
			name:    "UntrustedCertificate",
			caFile:  untrusted,
			cause:   "certificate signed by unknown authority",
			port:    tlsPort,
			timeout: longTimeout,
		},
		{
			name:    "PlainText",
			caFile:  trusted,
			port:    ports[0],
			timeout: 10, // times out: Redis waits for the end of a line
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			l := start(t, test.port, test.caFile, test.timeout)
			b := limiter.Bucket{Limit: hourly(test.name, burst), Key: "ann"}

			if got := l.allow(2*burst, b); got != burst {
				t.Errorf("%d requests passed, want %d by the local limit", got, burst)
			}
			testutil.Eventually(t, "the log says why", func() bool {
				return l.log.Count("limiter: redis unavailable") == 1 && l.log.Count(test.cause) > 0
			})
			if got, err := redis.Client.Exists(t.Context(), "rate:"+bucketKey(b)).Result(); err != nil || got != 0 {
				t.Errorf("Redis was charged (%v)", err)
			}
		})
	}
}
