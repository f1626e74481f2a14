package server_test

import (
	"encoding/json"
	"maps"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// Only waiting takes time in a bubble, so the parts must add up to duration_ms exactly.
func TestAccessLogAccountsForTheTime(t *testing.T) {
	t.Parallel()

	upstream := func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/check":
			time.Sleep(300 * time.Millisecond)
		case "/busy":
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable)
		default:
			time.Sleep(7 * time.Millisecond)
			w.Header().Set("Cache-Control", "max-age=60")
		}
	}

	// f sends a request just after another one if isSecond is set. want has the times that are not 0.
	f := func(name, route, path string, isSecond bool, want map[string]float64) {
		t.Run(name, func(t *testing.T) {
			inBubble(t, upstream, func(b *bubble) {
				redis := fakeredis.New(b.T)
				b.redis = func() *redisclient.Client { return redis.Connect("") }
				b.middleware = middleware.Handlers{"slow": func(c fiber.Ctx) error {
					time.Sleep(11 * time.Millisecond)
					return c.Next()
				}}
				g := b.start(`routes: [{path: "/*", upstream: "${UPSTREAM}", ` + route + `}]`)

				if strings.HasPrefix(name, "slow Redis") {
					redis.Replies(func(reply []byte) ([]byte, bool) {
						time.Sleep(40 * time.Millisecond)
						return reply, true
					})
				}
				if isSecond {
					go g.get(path)
					synctest.Wait()
				}
				g.get(path, "X-Request-ID", "measured")
				synctest.Wait()

				if got := timesIn(b.T, g.log.Line(`"request_id":"measured"`)); !maps.Equal(got, want) {
					b.Errorf("got %v, want %v", got, want)
				}
			})
		})
	}
	type times = map[string]float64

	f("slow Redis", "rate_limit: [{rps: 100}, {concurrency: 8}]", "/", false,
		times{"duration_ms": 87, "limit_ms": 80, "upstream_ms": 7})
	f("slow Redis, a quota", "rate_limit: {quota: 100, per: day}", "/", false,
		times{"duration_ms": 47, "limit_ms": 40, "upstream_ms": 7})
	f("authorization service", `forward_auth: {url: "${UPSTREAM}/check"}`, "/", false,
		times{"duration_ms": 307, "auth_ms": 300, "upstream_ms": 7})
	f("queue of a limit", "rate_limit: {concurrency: 1, wait_ms: 1000}", "/", true,
		times{"duration_ms": 14, "queue_ms": 7, "upstream_ms": 7})
	f("queue for a connection", "connections: {max: 1, max_per_client: 9, wait_ms: 1000}", "/", true,
		times{"duration_ms": 14, "queue_ms": 7, "upstream_ms": 7})
	f("retry", "retry: {attempts: 1}", "/busy", false, times{"duration_ms": 1000, "backoff_ms": 1000})
	f("middleware", "middleware: [slow]", "/", false, times{"duration_ms": 18, "middleware_ms": 11, "upstream_ms": 7})
	f("cache miss", "cache: {}", "/", false, times{"duration_ms": 7, "upstream_ms": 7})
	f("request collapsing", "cache: {}", "/", true, times{"duration_ms": 7, "cache_ms": 7})
}

// timesIn returns the fields of a log line that end in _ms and are not 0.
func timesIn(t *testing.T, line string) map[string]float64 {
	t.Helper()

	var fields map[string]any
	if err := json.Unmarshal([]byte(line), &fields); err != nil {
		t.Fatalf("%v in %q", err, line)
	}

	times := map[string]float64{}
	for name, value := range fields {
		if ms, _ := value.(float64); strings.HasSuffix(name, "_ms") && ms != 0 {
			times[name] = ms
		}
	}
	return times
}
