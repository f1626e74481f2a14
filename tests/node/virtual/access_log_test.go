package virtual

import (
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// Only waiting takes time in a bubble, so the parts must add up to duration_ms exactly. The upstream usually takes 7
// ms. A request that is queued behind another one waits for as long.
func TestAccessLogAccountsForTheTime(t *testing.T) {
	t.Parallel()
	upstream := func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/check": // an authorization service
			time.Sleep(300 * time.Millisecond)
		case "/busy":
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable)
		default:
			time.Sleep(7 * time.Millisecond)
			w.Header().Set("Cache-Control", "max-age=60")
		}
	}
	slowMiddleware := func(c fiber.Ctx) error {
		time.Sleep(11 * time.Millisecond)
		return c.Next()
	}

	tests := []struct {
		name            string
		setting         string // of the only route
		path            string
		redisLatency    time.Duration
		isBehindAnother bool // another request has just reached the upstream

		want map[string]float64 // the times that are not 0
	}{
		{
			name:         "slow Redis",
			setting:      `rate_limit: [{rps: 100}, {concurrency: 8}]`,
			path:         "/",
			redisLatency: 40 * time.Millisecond,
			want:         map[string]float64{"duration_ms": 87, "limit_ms": 80, "upstream_ms": 7}, // a call per limit
		},
		{
			name:         "slow Redis, a quota",
			setting:      `rate_limit: {quota: 100, per: day}`,
			path:         "/",
			redisLatency: 40 * time.Millisecond,
			want:         map[string]float64{"duration_ms": 47, "limit_ms": 40, "upstream_ms": 7},
		},
		{
			name:    "authorization service",
			setting: `forward_auth: {url: "${UPSTREAM}/check"}`,
			path:    "/",
			want:    map[string]float64{"duration_ms": 307, "auth_ms": 300, "upstream_ms": 7},
		},
		{
			name:            "queue of a limit",
			setting:         `rate_limit: {concurrency: 1, wait_ms: 1000}`,
			path:            "/",
			isBehindAnother: true,
			want:            map[string]float64{"duration_ms": 14, "queue_ms": 7, "upstream_ms": 7},
		},
		{
			name: "queue for a connection",
			// Both requests have one client, so max_per_client is raised to let the second wait.
			setting:         `connections: {max: 1, max_per_client: 9, wait_ms: 1000}`,
			path:            "/",
			isBehindAnother: true,
			want:            map[string]float64{"duration_ms": 14, "queue_ms": 7, "upstream_ms": 7},
		},
		{
			name:    "retry",
			setting: `retry: {attempts: 1}`,
			path:    "/busy",
			want:    map[string]float64{"duration_ms": 1000, "backoff_ms": 1000}, // as Retry-After asks
		},
		{
			name:    "middleware",
			setting: `middleware: [slow]`,
			path:    "/",
			want:    map[string]float64{"duration_ms": 18, "middleware_ms": 11, "upstream_ms": 7},
		},
		{
			name:    "cache miss",
			setting: `cache: {}`,
			path:    "/",
			want:    map[string]float64{"duration_ms": 7, "upstream_ms": 7},
		},
		{
			name:            "request collapsing",
			setting:         `cache: {}`,
			path:            "/",
			isBehindAnother: true,
			want:            map[string]float64{"duration_ms": 7, "cache_ms": 7},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, upstream, func(b *bubble) {
				redis := b.startRedis()
				b.middleware = middleware.Handlers{"slow": slowMiddleware}
				node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    ` + test.setting)
				if test.redisLatency > 0 {
					redis.Replies(func(reply []byte) ([]byte, bool) {
						time.Sleep(test.redisLatency)
						return reply, true
					})
				}
				if test.isBehindAnother {
					go node.get("/")
					synctest.Wait()
				}

				node.get(test.path, "X-Request-ID", "measured")
				synctest.Wait()

				if got := timesIn(b.T, node.log.Line(`"request_id":"measured"`)); !maps.Equal(got, test.want) {
					b.Errorf("got %v, want %v", got, test.want)
				}
			})
		})
	}
}

// The log tells the time of the upstream from the wait for a connection, and from the backoff between two tries.
func TestAccessLogSaysWhereTheTimeWent(t *testing.T) {
	t.Parallel()
	upstream := func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(300 * time.Millisecond)
		if r.URL.Path == "/fails" {
			w.WriteHeader(http.StatusBadGateway)
		}
	}
	inBubble(t, upstream, func(b *bubble) {
		node := b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    connections: {max: 1, max_per_client: 2, wait_ms: 1000}
    retry: {attempts: 1, backoff_ms: 100}
`)

		// Two requests share one connection, so the second waits for the first.
		var clients sync.WaitGroup
		for range 2 {
			clients.Go(func() { node.get("/x") })
		}
		clients.Wait()
		node.expectLog(`"duration_ms":300.0,`, `"upstream_ms":300.0,"queue_ms":0.0,`)
		node.expectLog(`"duration_ms":600.0,`, `"upstream_ms":300.0,"queue_ms":300.0,`)

		// Two tries take 300 ms each. The backoff between them counts for neither field.
		node.get("/fails")
		node.expectLog(`"tries":2`, `"upstream_ms":600.0,"queue_ms":0.0,`)
	})
}

// timesIn returns the fields of a log line that end in _ms and are not 0.
func timesIn(t *testing.T, line string) map[string]float64 {
	t.Helper()
	_, fields := nodetest.ParseLogLine(t, line)

	times := map[string]float64{}
	for name, value := range fields {
		if ms, _ := value.(float64); strings.HasSuffix(name, "_ms") && ms != 0 {
			times[name] = ms
		}
	}
	return times
}

// The reference of the log is checked against pipeline.AccessLogFields, so real lines must agree with that list.
func TestAccessLogHasTheDeclaredFields(t *testing.T) {
	t.Parallel()
	upstream := func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if r.URL.Path == "/busy" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}
	inBubble(t, upstream, func(b *bubble) {
		b.middleware = middleware.Handlers{"login": func(c fiber.Ctx) error {
			middleware.SetUser(c, "ann", nil)
			return c.Next()
		}}
		node := b.start(`
plans: {default: {rps: 100}}
routes:
  - path: /busy
    upstream: "${UPSTREAM}"
    retry: {attempts: 1, max_body_bytes: 20000}
    cache: true
    middleware: [login]
  - path: /limited
    upstream: "${UPSTREAM}"
    rate_limit:
      - {rate: 2, per: hour, burst: 2}
      - {name: tried, rate: 1, per: hour, shadow: true}
      - {name: tokens, rate: 9, per: hour, burst: 9, cost_from: "header:X-Cost"}
`)

		// Together, these requests cause every optional field.
		node.get("/busy")
		node.send(http.MethodPut, "/busy", strings.Repeat("a", 100_000)) // too large for a retry

		// The second exceeds the shadow limit, and the third the real one.
		for range 3 {
			node.get("/limited")
		}
		synctest.Wait()

		declared := pipeline.AccessLogFields()
		unseen := slices.Clone(declared)
		for line := range strings.Lines(node.log.String()) {
			if !strings.Contains(line, `"bytes_out"`) {
				continue // an event, not a request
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
