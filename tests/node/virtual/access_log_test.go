package virtual

import (
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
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

	// These functions run before the request that is measured.
	type preparation func(*gateway, *fakeredis.Server)
	nothing := func(*gateway, *fakeredis.Server) {}
	slowRedis := func(_ *gateway, redis *fakeredis.Server) {
		redis.Replies(func(reply []byte) ([]byte, bool) {
			time.Sleep(40 * time.Millisecond)
			return reply, true
		})
	}
	anotherRequest := func(g *gateway, _ *fakeredis.Server) {
		go g.get("/")
		synctest.Wait()
	}

	// want has the times that are not 0.
	f := func(name, route, path string, prepare preparation, want map[string]float64) {
		t.Run(name, func(t *testing.T) {
			inBubble(t, upstream, func(b *bubble) {
				redis := fakeredis.New(b.T)
				b.redis = func() *redisclient.Client { return redis.Connect("") }
				b.middleware = middleware.Handlers{"slow": func(c fiber.Ctx) error {
					time.Sleep(11 * time.Millisecond)
					return c.Next()
				}}
				g := b.start(`routes: [{path: "/*", upstream: "${UPSTREAM}", ` + route + `}]`)

				prepare(g, redis)
				g.get(path, "X-Request-ID", "measured")
				synctest.Wait()

				if got := timesIn(b.T, g.log.Line(`"request_id":"measured"`)); !maps.Equal(got, want) {
					b.Errorf("got %v, want %v", got, want)
				}
			})
		})
	}
	type times = map[string]float64

	f("slow Redis", "rate_limit: [{rps: 100}, {concurrency: 8}]", "/", slowRedis,
		times{"duration_ms": 87, "limit_ms": 80, "upstream_ms": 7})
	f("slow Redis, a quota", "rate_limit: {quota: 100, per: day}", "/", slowRedis,
		times{"duration_ms": 47, "limit_ms": 40, "upstream_ms": 7})
	f("authorization service", `forward_auth: {url: "${UPSTREAM}/check"}`, "/", nothing,
		times{"duration_ms": 307, "auth_ms": 300, "upstream_ms": 7})
	f("queue of a limit", "rate_limit: {concurrency: 1, wait_ms: 1000}", "/", anotherRequest,
		times{"duration_ms": 14, "queue_ms": 7, "upstream_ms": 7})
	f("queue for a connection", "connections: {max: 1, max_per_client: 9, wait_ms: 1000}", "/", anotherRequest,
		times{"duration_ms": 14, "queue_ms": 7, "upstream_ms": 7})
	f("retry", "retry: {attempts: 1}", "/busy", nothing, times{"duration_ms": 1000, "backoff_ms": 1000})
	f("middleware", "middleware: [slow]", "/", nothing, times{"duration_ms": 18, "middleware_ms": 11, "upstream_ms": 7})
	f("cache miss", "cache: {}", "/", nothing, times{"duration_ms": 7, "upstream_ms": 7})
	f("request collapsing", "cache: {}", "/", anotherRequest, times{"duration_ms": 7, "cache_ms": 7})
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

func TestAccessLogHasTheDeclaredFields(t *testing.T) {
	t.Parallel()

	inBubble(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if r.URL.Path == "/busy" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}, func(b *bubble) {
		b.middleware = middleware.Handlers{"login": func(c fiber.Ctx) error {
			middleware.SetUser(c, "ann", nil)
			return c.Next()
		}}
		g := b.start(`
plans: {default: {rps: 100}}
routes:
  - {path: /busy, upstream: "${UPSTREAM}", retry: {attempts: 1, max_body_bytes: 20000}, cache: true, middleware: [login]}
  - path: /limited
    upstream: "${UPSTREAM}"
    rate_limit:
      - {rate: 2, per: hour, burst: 2}
      - {name: tried, rate: 1, per: hour, shadow: true}
      - {name: tokens, rate: 9, per: hour, burst: 9, cost_from: "header:X-Cost"}`)

		g.get("/busy")
		g.send(http.MethodPut, "/busy", strings.Repeat("a", 100_000)) // too large for a retry
		for range 3 {
			g.get("/limited")
		}
		synctest.Wait()

		declared := pipeline.AccessLogFields()
		unseen := slices.Clone(declared)
		for line := range strings.Lines(g.log.String()) {
			if !strings.Contains(line, `"bytes_out"`) {
				continue // an event
			}

			fields, _ := nodetest.ParseLogLine(b.T, line)
			isInLine := func(field string) bool { return slices.Contains(fields, field) }
			want := slices.DeleteFunc(slices.Clone(declared), func(field string) bool { return !isInLine(field) })
			if !slices.Equal(fields, want) {
				b.Errorf("got the fields %q, want only declared ones, in their order: %q", fields, want)
			}
			unseen = slices.DeleteFunc(unseen, isInLine)
		}

		if len(unseen) > 0 {
			b.Errorf("no line has the declared fields %q", unseen)
		}
	})
}
