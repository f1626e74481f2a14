package limits

import (
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestTighterLimitOfUpstreamIsKept(t *testing.T) {
	t.Parallel()
	type headers = map[string]string
	f := func(name string, status int, sent, want headers) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			n, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", rate_limit: {rps: 100, burst: 150}}
`)
			upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				for name, lines := range sent {
					w.Header()[name] = strings.Split(lines, "\n")
				}
				w.WriteHeader(status)
			})

			resp := n.Get("/a")
			for name, lines := range want {
				if got := strings.Join(resp.Header.Values(name), "\n"); got != lines {
					t.Errorf("%s: got %q, want %q", name, got, lines)
				}
			}
		})
	}

	const ownState = `"ip";r=149;t=1`
	own := headers{"X-RateLimit-Limit": "150", "X-RateLimit-Remaining": "149", "RateLimit": ownState}
	f("looser", 200, headers{"X-RateLimit-Remaining": "500", "RateLimit": `"app";r=500;t=1`}, own)
	f("equal", 200, headers{"X-RateLimit-Limit": "1000", "X-RateLimit-Remaining": "149"}, own)
	f("not a count", 429, headers{"X-RateLimit-Remaining": "-1", "RateLimit": `"app";r=few`}, own)

	f("exhausted", 429,
		headers{"X-RateLimit-Remaining": "0", "X-RateLimit-Reset": "30"},
		headers{
			"X-RateLimit-Limit":     "",
			"X-RateLimit-Remaining": "0",
			"X-RateLimit-Reset":     "30",
			"RateLimit":             ownState,
		})
	f("too few tokens for the request", 429,
		headers{"X-RateLimit-Remaining": "500"},
		headers{"X-RateLimit-Remaining": "500"})
	f("written as a float", 200,
		headers{"x-ratelimit-remaining": "5.0"},
		headers{"X-RateLimit-Remaining": "5.0"})

	const list = `"month";r=9000` + "\n" + `"day";r=900, "ip"; r=5;t=30`
	f("list", 200,
		headers{"RateLimit": list},
		headers{"RateLimit": list, "RateLimit-Policy": "", "X-RateLimit-Remaining": ""})
	f("draft 7", 200,
		headers{"RateLimit": "limit=10, remaining=5, reset=30"},
		headers{"RateLimit": "limit=10, remaining=5, reset=30"})
	f("draft 6", 200,
		headers{"RateLimit-Remaining": "5", "RateLimit-Policy": "10;w=60"},
		headers{"RateLimit-Remaining": "5", "RateLimit-Policy": "10;w=60", "RateLimit": ""})
}

// The upstream's numbers would be outdated in a stored response, and could belong to another client.
func TestCacheHitHasOnlyOwnLimitHeaders(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", cache: {ttl_s: 3600}, rate_limit: {rate: 10, per: day}}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-RateLimit-Remaining", "0")
		w.Header().Set("RateLimit", `"app";r=0;t=30`)
	})

	for _, want := range []string{"0", "8"} { // a miss, and a hit
		h := n.Get("/a").Header
		if h.Get("X-RateLimit-Remaining") != want || !strings.Contains(h.Get("RateLimit"), ";r="+want+";") {
			t.Errorf("got %v, want %s remaining", h, want)
		}
	}
}

// One request in progress is an eighth of the concurrency, but only a hundredth of the rate.
func TestXRateLimitNamesConcurrencyOnlyIfItRefuses(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /both, rate_limit: [{key_by: ip, rate: 100, per: hour}, {key_by: ip, concurrency: 8}]}
  - {path: [/permits, /limited], rate_limit: {key_by: ip, concurrency: 8}}
  - {path: /one, rate_limit: [{key_by: ip, rate: 100, per: hour}, {key_by: ip, concurrency: 1}]}
`)
	f := func(path string, wantStatus int, wantLimit string) {
		t.Helper()
		resp := n.Get(path)
		if got := resp.Header.Get("X-RateLimit-Limit"); resp.Status != wantStatus || got != wantLimit {
			t.Errorf("%s: got %d with the limit %q, want %d with %q", path, resp.Status, got, wantStatus, wantLimit)
		}
	}

	f("/both", 200, "100")
	f("/permits", 200, "")

	release := nodetest.HoldRequest(t, n, upstream, "/one")
	f("/one", 429, "1")
	release()

	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-RateLimit-Limit", "5000")
		w.Header().Set("X-RateLimit-Remaining", "4999")
	})
	f("/limited", 200, "5000")
}
