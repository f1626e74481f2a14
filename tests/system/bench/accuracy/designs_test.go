package accuracy

import (
	"context"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/go-redis/redis_rate/v10"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

// design is another way to limit the requests of a cluster. It returns the limiter of one node.
type design func(tb testing.TB, redisAddr string, l limit) limiter

// limiter decides on a request for a path: 200 admits it, 429 and 500 are the response. It is called
// concurrently.
type limiter func(path string) (status int)

// startDesign runs reverse proxies that only limit and forward, in place of the gateways. It returns their addresses.
func startDesign(c *benchenv.Cluster, s scenario) (addrs []string) {
	c.TB.Helper()
	upstream, err := url.Parse(c.Upstreams[0].URL)
	if err != nil {
		c.TB.Fatal(err)
	}
	for range size {
		limit := s.design(c.TB, c.Redis.Addr, s.loads[0].limit)
		proxy := httputil.NewSingleHostReverseProxy(upstream)
		proxy.Transport = &http.Transport{MaxIdleConnsPerHost: 64 * size}
		proxy.ErrorLog = log.New(io.Discard, "", 0)
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if status := limit(r.URL.Path); status != http.StatusOK {
				w.WriteHeader(status)
				return
			}
			proxy.ServeHTTP(w, r)
		}))
		c.TB.Cleanup(server.Close)
		addrs = append(addrs, server.Listener.Addr().String())
	}
	return addrs
}

// defaultOptions leaves timeouts and retries at the defaults of the library.
func defaultOptions(addr string) *redis.Options {
	return &redis.Options{
		Addr:                     addr,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}
}

// failFastOptions has the gateway's timeout, and no retries.
func failFastOptions(addr string) *redis.Options {
	options := defaultOptions(addr)
	options.MaxRetries = -1
	options.DialerRetries = 1
	options.ContextTimeoutEnabled = true
	options.DialTimeout = redisTimeout
	options.PoolTimeout = redisTimeout
	return options
}

// newClient returns a client that is closed when the benchmark ends.
func newClient(tb testing.TB, options *redis.Options) *redis.Client {
	client := redis.NewClient(options)
	tb.Cleanup(func() { _ = client.Close() })
	return client
}

func redisRate(l limit) redis_rate.Limit {
	return redis_rate.Limit{Rate: l.rate, Burst: l.burst, Period: time.Second}
}

// statusOf turns a decision of redis_rate into the status that a [limiter] returns.
func statusOf(result *redis_rate.Result, err error) int {
	switch {
	case err != nil:
		return http.StatusInternalServerError
	case result.Allowed == 0:
		return http.StatusTooManyRequests
	default:
		return http.StatusOK
	}
}

type check struct {
	key   string
	limit redis_rate.Limit
}

// checks returns the checks of a request that is limited globally, by user and by address. Only the global
// bucket is ever empty.
func checks(l limit, path string) []check {
	plenty := redis_rate.PerSecond(100_000)
	return []check{{"global", redisRate(l)}, {"user:" + path, plenty}, {"ip:" + path, plenty}}
}

// threeCalls checks three buckets one after the other.
func threeCalls(tb testing.TB, redisAddr string, l limit) limiter {
	redis := redis_rate.NewLimiter(newClient(tb, defaultOptions(redisAddr)))
	return func(path string) int {
		for _, c := range checks(l, path) {
			if status := statusOf(redis.Allow(context.Background(), c.key, c.limit)); status != http.StatusOK {
				return status
			}
		}
		return http.StatusOK
	}
}

// pipelined checks three buckets at once, together with those of other requests.
func pipelined(tb testing.TB, redisAddr string, l limit) limiter {
	pipeline, err := newClient(tb, defaultOptions(redisAddr)).AutoPipeline()
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = pipeline.Close() })
	redis := redis_rate.NewLimiter(pipeline)
	return func(path string) int {
		statuses := make(chan int, 3)
		for _, c := range checks(l, path) {
			go func() { statuses <- statusOf(redis.Allow(context.Background(), c.key, c.limit)) }()
		}
		return max(<-statuses, <-statuses, <-statuses)
	}
}

// failOpen admits everything while Redis is unavailable.
func failOpen(tb testing.TB, redisAddr string, l limit) limiter {
	return withFallback(tb, redisAddr, l, func() int { return http.StatusOK })
}

// fixedShare uses a local bucket of R/N and B/N while Redis is unavailable. It is full at first.
func fixedShare(tb testing.TB, redisAddr string, l limit) limiter {
	var mu sync.Mutex
	local := newBucket(float64(l.rate)/size, l.burst/size)
	start := time.Now()
	return withFallback(tb, redisAddr, l, func() int {
		mu.Lock()
		defer mu.Unlock()
		if local.take(time.Since(start), 1) {
			return http.StatusOK
		}
		return http.StatusTooManyRequests
	})
}

// withFallback checks one bucket in Redis, and asks fallback for the status if that call fails.
func withFallback(tb testing.TB, redisAddr string, l limit, fallback func() int) limiter {
	redis := redis_rate.NewLimiter(newClient(tb, failFastOptions(redisAddr)))
	return func(string) int {
		ctx, cancel := context.WithTimeout(context.Background(), redisTimeout)
		defer cancel()
		if status := statusOf(redis.Allow(ctx, "global", redisRate(l))); status != http.StatusInternalServerError {
			return status
		}
		return fallback()
	}
}
