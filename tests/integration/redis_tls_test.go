package integration

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// If the limiter cannot verify Redis or Redis has no TLS, it limits locally and logs why. It never
// falls back to plain text.
func TestRedisOverTLS(t *testing.T) {
	t.Parallel()
	const burst = 10
	redis, tlsAddr, certificate := startRedisWithTLS(t)
	otherCertificate, _ := testutil.WriteCertificate(t, t.TempDir(), "redis")

	startWithTLS := func(t *testing.T, addr, caFile string, timeoutMS int) *testLimiter {
		t.Helper()
		config := redisclient.DefaultConfig()
		config.Addrs = []string{addr}
		config.TimeoutMS = timeoutMS
		config.TLS = redisclient.TLSConfig{Enabled: true, CAFile: caFile}
		return startLimiter(t, config)
	}

	t.Run("TrustedCertificate", func(t *testing.T) {
		t.Parallel()
		rateLimiter := startWithTLS(t, tlsAddr, certificate, noTimeout)
		rateLimiter.waitForRedis()
		bucket := limiter.Bucket{Limit: hourly("trusted", burst), Key: "ann"}

		if got := rateLimiter.allow(2*burst, bucket); got != burst {
			t.Errorf("%d requests passed, want %d", got, burst)
		}
		if left := tokensLeft(t, redis, bucket); left != 0 {
			t.Errorf("Redis has %d tokens left, want 0", left)
		}
	})

	failures := []struct {
		name         string
		addr, caFile string
		timeoutMS    int
		wantInLog    string // besides the line about the outage
	}{
		{
			name:      "UntrustedCertificate",
			addr:      tlsAddr,
			caFile:    otherCertificate,
			timeoutMS: longTimeout, // so that the handshake fails before it times out
			wantInLog: "certificate signed by unknown authority",
		},
		{
			name:      "PlainText",
			addr:      redis.Addr,
			caFile:    certificate,
			timeoutMS: 10, // times out: Redis waits for the end of a line
		},
	}
	for _, test := range failures {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			rateLimiter := startWithTLS(t, test.addr, test.caFile, test.timeoutMS)
			bucket := limiter.Bucket{Limit: hourly(test.name, burst), Key: "ann"}

			if got := rateLimiter.allow(2*burst, bucket); got != burst {
				t.Errorf("%d requests passed, want %d by the local limit", got, burst)
			}
			testutil.Eventually(t, "the log says why", func() bool {
				log := &rateLimiter.log
				return log.Count("limiter: redis unavailable") == 1 && log.Count(test.wantInLog) > 0
			})

			// "rate:" is the prefix of redis_rate.
			keys, err := redis.Client.Exists(t.Context(), "rate:"+bucketKey(bucket)).Result()
			if err != nil || keys != 0 {
				t.Errorf("got %d keys for the bucket and the error %v, want that Redis was not charged", keys, err)
			}
		})
	}
}
