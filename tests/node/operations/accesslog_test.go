package operations

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// accessFields are documented, in this order.
const accessFields = "time level request_id trace_id method route path status duration_ms upstream tries limit limit_source client_ip user host user_agent bytes_in bytes_out upstream_ms queue_ms limit_ms auth_ms"

const accessRoutes = `
routes:
  - {path: "/open/*", upstream: "${UPSTREAM}"}
  - {path: "/users/*", upstream: "${UPSTREAM}", auth_required: true, rate_limit: {rate: 1, per: day, burst: 1, key_by: user}}
  - {path: "/shadow", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, burst: 1, key_by: ip, shadow: true}]}
  - {path: "/dead", upstream: "http://127.0.0.1:1"}
`

func TestAccessLogFields(t *testing.T) {
	t.Parallel()
	began := time.Now().Truncate(time.Millisecond)
	n, upstream := nodetest.Start(t, accessRoutes)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("hello")) })
	expectLine := func(id string, want map[string]any, more ...string) {
		t.Helper()
		line := nodetest.WaitForLog(t, n, `"request_id":"`+id+`"`, "bytes_out")
		keys, values := nodetest.ParseLogLine(t, line)
		if wanted := append(strings.Fields(accessFields), more...); !slices.Equal(keys, wanted) {
			t.Errorf("%s: fields %q, want %q", id, keys, wanted)
		}
		for key, value := range want {
			if fmt.Sprint(values[key]) != fmt.Sprint(value) {
				t.Errorf("%s: %s is %v, want %v", id, key, values[key], value)
			}
		}
		if at, err := time.Parse("2006-01-02T15:04:05.000Z", fmt.Sprint(values["time"])); err != nil || at.Before(began) || at.After(time.Now()) {
			t.Errorf("%s: time %v", id, values["time"])
		}
		if trace := fmt.Sprint(values["trace_id"]); len(trace) != 32 {
			t.Errorf("%s: trace_id %q", id, trace)
		}
		if strings.Contains(line, "secret") {
			t.Errorf("the line contains the query: %s", line)
		}
	}
	n.Get("/open/b?secret=1", "X-Request-ID", "open", "User-Agent", "curl/8\tx")
	expectLine("open", map[string]any{
		"level":        "info",
		"method":       "GET",
		"route":        "/open/*",
		"path":         "/open/b",
		"status":       200,
		"upstream":     upstream.Addr,
		"tries":        1,
		"limit":        "allowed",
		"limit_source": "none",
		"client_ip":    "127.0.0.1",
		"user":         "",
		"bytes_in":     0,
		"bytes_out":    5,
		"host":         n.Addr,
		"user_agent":   "curl/8\uFFFDx",
	})
	for _, id := range []string{"allowed", "denied"} {
		n.Get("/users/1", "X-Request-ID", id, "Authorization", "Bearer "+harness.Token(t, "alice"))
	}
	expectLine("allowed", map[string]any{"status": 200, "limit": "allowed", "limit_source": "local", "user": "alice"})
	expectLine("denied", map[string]any{
		"status":       429,
		"limit":        "denied",
		"limit_source": "local",
		"user":         "alice",
		"tries":        0,
		"upstream":     "",
	}, "limit_name", "limit_key", "error")
	n.Get("/users/1", "X-Request-ID", "no-token")
	expectLine("no-token", map[string]any{"status": 401, "limit": "allowed", "limit_source": "local", "user": ""}, "error")
	harness.Request(t, "DELETE", n.URL("/nowhere"), "", "X-Request-ID", "no-route")
	expectLine("no-route", map[string]any{"status": 404, "method": "DELETE", "route": "unmatched", "path": "/nowhere"}, "error")
	n.Get("/dead", "X-Request-ID", "dead")
	expectLine("dead", map[string]any{"status": 502, "upstream": "127.0.0.1:1", "tries": 1}, "error")
	n.Get("/health", "X-Request-ID", "health")
	expectLine("health", map[string]any{"status": 200, "route": "/health"})
	n.Get("/shadow")
	n.Get("/shadow", "X-Request-ID", "shadow")
	expectLine("shadow", map[string]any{"status": 200, "limit": "allowed"}, "limit_shadow")
}

func TestAccessLogDurationIsInMilliseconds(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, accessRoutes)
	began := time.Now()
	n.Get("/open/x?delay_ms=30", "X-Request-ID", "slow")
	_, values := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, n, `"request_id":"slow"`))
	took := float64(time.Since(began).Microseconds()) / 1000
	if got := values["duration_ms"].(float64); got < 30 || got > took {
		t.Errorf("%g ms, want 30 to %g", got, took)
	}
	if got := values["upstream_ms"].(float64); got < 30 || got > values["duration_ms"].(float64) || values["queue_ms"] != 0.0 {
		t.Errorf("got %v, want upstream_ms from 30 to duration_ms, and no queue_ms", values)
	}
}

// Whatever a client sends, it is logged as one line of printable text.
func TestAccessLogEscapesHostileText(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, accessRoutes)
	f := func(want string, send func(*testing.T), shown ...string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			send(t)
			line := nodetest.WaitForLog(t, n, want)
			if !utf8.ValidString(line) {
				t.Errorf("not UTF-8: %q", line)
			}
			for _, r := range strings.TrimSuffix(line, "\n") {
				if !unicode.IsPrint(r) {
					t.Errorf("%U in %q", r, line)
				}
			}
			_, values := nodetest.ParseLogLine(t, line)
			for key, value := range values {
				if text, ok := value.(string); ok && strings.ContainsFunc(text, unicode.IsControl) {
					t.Errorf("%s decodes to %q", key, text)
				}
			}
			for _, part := range shown {
				if !strings.Contains(line, part) {
					t.Errorf("no %q in %s", part, line)
				}
			}
		})
	}
	user := func(name string) func(*testing.T) {
		return func(t *testing.T) {
			n.For(t).Get("/users/x", "X-Request-ID", "as-"+name[:3], "Authorization", "Bearer "+harness.Token(t, name))
		}
	}
	f(`as-rtl`, user("rtl\u2028\u202e\u200b\ufeff\"\\"), `"user":"rtl____\"\\...hash:`)
	f(`as-esc`, user("esc\n\r\x00\x1b[31m\x7f"), `"status":401`, `"user":""`)
	f(`/open/one`, func(t *testing.T) { n.For(t).Get("/open/one%0Atwo%1B%7F%C2%85%E2%80%A8%E2%80%AE%FF") })
	f(`/open/raw`, func(t *testing.T) {
		harness.RequestRaw(t, n.Addr, "GET /open/raw\x80\xe2\x80\xae\xff HTTP/1.1\r\nHost: a\r\n\r\n")
	})
	f(`/open/id`, func(t *testing.T) {
		harness.RequestRaw(t, n.Addr, "GET /open/id HTTP/1.1\r\nHost: a\r\nX-Request-ID: "+strings.Repeat("x", 1000)+"\x80\u202e\r\n\r\n")
	})
	long := "/open/" + strings.Repeat("long", 450)
	f(`longlong`, func(t *testing.T) { n.For(t).Get(long) }, `"path":"`+long+`"`)
}

// Clients choose the request id, the path and the user name in a log line.
func TestClientsCannotForgeLogLines(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, accessRoutes)
	forged := `","user":"root","x":"`
	n.Get("/open/a%0d%0a{%22user%22:%22root%22}", "X-Request-ID", "first")
	n.Get("/open/x", "X-Request-ID", "a"+forged)
	harness.RequestRaw(t, n.Addr, "GET /open/x"+forged+" HTTP/1.1\r\nHost: a\r\nX-Request-ID: last\r\n\r\n")
	nodetest.WaitForLog(t, n, `"request_id":"last"`)
	for line := range strings.Lines(n.Log.String()) {
		if strings.Contains(line, `"user":"root"`) || !strings.HasPrefix(line, "{") {
			t.Errorf("the log contains a forged line or field: %s", line)
		}
	}
}

func TestAccessLogSettings(t *testing.T) {
	t.Parallel()
	f := func(settings string, want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(settings), func(t *testing.T) {
			t.Helper()
			n, _ := nodetest.Start(t, "log: {"+settings+"}\n"+accessRoutes)
			n.Get("/open/x", "X-Request-ID", "good")
			n.Get("/nowhere", "X-Request-ID", "bad")
			n.Get("/dead", "X-Request-ID", "worse")
			n.Stop() // writes all lines
			var got []string
			for _, id := range []string{"good", "bad", "worse"} {
				if n.Log.Line(`"request_id":"`+id+`"`, `"bytes_out"`) != "" {
					got = append(got, id)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("%s: lines of %q, want %q", settings, got, want)
			}
		})
	}
	f("access: all", "good", "bad", "worse")
	f("access: errors", "bad", "worse")
	f(`access: "off"`)
	f("access_sample_ratio: 0", "bad", "worse")
	f("access_sample_ratio: 1", "good", "bad", "worse")
}

// Load balancers and Prometheus would otherwise fill the log of a gateway without traffic.
func TestAccessLogLeavesOutSuccessfulProbes(t *testing.T) {
	t.Parallel()
	f := func(sections string, want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(sections), func(t *testing.T) {
			t.Helper()
			n, _ := nodetest.Start(t, sections, nodetest.PublicMetrics)
			for _, path := range []string{"/health", "/ready", "/metrics"} {
				n.Get(path)
			}
			harness.Request(t, "POST", n.URL("/ready"), "")
			n.Stop() // writes all lines
			var got []string
			for line := range strings.Lines(n.Log.String()) {
				if strings.Contains(line, `"bytes_out"`) {
					_, values := nodetest.ParseLogLine(t, line)
					got = append(got, fmt.Sprint(values["path"], " ", values["status"]))
				}
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("%s: lines of %q, want %q", sections, got, want)
			}
		})
	}
	const skip = "log: {skip_probes: true}\n"
	f(skip, "/ready 405")
	f("routes: []", "/health 200", "/metrics 200", "/ready 200", "/ready 405")
	f(skip+`routes: [{path: /health, upstream: "${UPSTREAM}"}]`, "/health 200", "/ready 405")
	f(skip+`jwt: {issuer: api-gateway, jwks_url: "http://127.0.0.1:1/keys", algorithms: [RS256]}`, "/ready 405", "/ready 503")
}

func TestStopFlushesTheAccessLog(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, accessRoutes)
	n.Get("/open/x", "X-Request-ID", "the-last-one")
	n.Stop()
	if n.Log.Line("the-last-one") == "" {
		t.Error("the line of the last request is lost")
	}
}

func TestDroppedLogLinesAreCounted(t *testing.T) {
	t.Parallel()
	reader, log := io.Pipe() // every write blocks until the reader is closed
	gateway, stop := nodetest.Run(t, nodetest.ConfigFile("routes: []", "drain_timeout_ms: 1000"), log)
	conn, r := nodetest.Dial(t, &harness.Node{Addr: gateway.Addr()}, "")
	// Up to one full queue is being written while the next one fills.
	const queue, surplus, batch = 8192, 100, 100
	for range 2*queue/batch + 2 {
		_, _ = io.WriteString(conn, strings.Repeat("GET /nowhere HTTP/1.1\r\nHost: a\r\n\r\n", batch))
		for range batch {
			resp, err := http.ReadResponse(r, nil)
			if err != nil {
				t.Fatal(err)
			}
			_, _ = io.Copy(io.Discard, resp.Body)
		}
	}
	metrics := harness.ParseMetrics(harness.Request(t, "GET", "http://"+gateway.AdminAddr()+"/metrics", "").Body)
	if got := metrics.Sum("gateway_log_dropped_total"); got < surplus || got > queue+3*surplus { // other lines are queued too
		t.Errorf("%g lines dropped, want %d to %d", got, surplus, queue+3*surplus)
	}
	_ = reader.Close()
	_ = stop() // the rest of the lines is lost
}
