package limits

import (
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// A client needs to know the limit that stops it first. The gateway's own one has 149 requests of its burst left. The
// upstream's headers stay if they report fewer, or if they come with a 429 and a valid count.
func TestTighterLimitOfUpstreamIsKept(t *testing.T) {
	t.Parallel()
	type headers = map[string]string            // "|" separates the lines of a header, and "" is a missing one
	const ownState = `"ip";r=149;t=1;a=149;w=1` // t and w are the seconds until the bucket is full, rounded up
	own := headers{"X-RateLimit-Limit": "150", "X-RateLimit-Remaining": "149", "RateLimit": ownState}
	const list = `"month";r=9000|"day";r=900, "ip"; r=5;t=30`

	tests := []struct {
		name       string
		status     int
		ofUpstream headers
		want       headers
	}{
		{
			name:       "looser",
			status:     200,
			ofUpstream: headers{"X-RateLimit-Remaining": "500", "RateLimit": `"app";r=500;t=1`},
			want:       own,
		},
		{
			name:       "equal",
			status:     200,
			ofUpstream: headers{"X-RateLimit-Limit": "1000", "X-RateLimit-Remaining": "149"},
			want:       own,
		},
		{
			name:       "not a count",
			status:     429,
			ofUpstream: headers{"X-RateLimit-Remaining": "-1", "RateLimit": `"app";r=few`},
			want:       own,
		},
		{
			// The upstream's X-RateLimit headers are not mixed with the gateway's. It has sent no RateLimit.
			name:       "exhausted",
			status:     429,
			ofUpstream: headers{"X-RateLimit-Remaining": "0", "X-RateLimit-Reset": "30"},
			want: headers{
				"X-RateLimit-Limit":     "",
				"X-RateLimit-Remaining": "0",
				"X-RateLimit-Reset":     "30",
				"RateLimit":             ownState,
			},
		},
		{
			// 500 is more than 149, but it comes with a 429.
			name:       "too few tokens for the request",
			status:     429,
			ofUpstream: headers{"X-RateLimit-Remaining": "500"},
			want:       headers{"X-RateLimit-Remaining": "500"},
		},
		{
			name:       "written as a float",
			status:     200,
			ofUpstream: headers{"x-ratelimit-remaining": "5.0"},
			want:       headers{"X-RateLimit-Remaining": "5.0"},
		},
		{
			// The smallest count in the list, r=5, decides. The gateway adds no headers that would contradict it.
			name:       "list",
			status:     200,
			ofUpstream: headers{"RateLimit": list},
			want:       headers{"RateLimit": list, "RateLimit-Policy": "", "X-RateLimit-Remaining": ""},
		},
		{
			name:       "draft 12",
			status:     200,
			ofUpstream: headers{"RateLimit": `"day";a=0;w=30`},
			want:       headers{"RateLimit": `"day";a=0;w=30`, "RateLimit-Policy": "", "X-RateLimit-Remaining": ""},
		},
		{
			name:       "draft 12 with tokens as names, a partition key and a cost",
			status:     200,
			ofUpstream: headers{"RateLimit": "month;a=9000,day;pk=:YW5uYQ==:;a=5;c=2"},
			want:       headers{"RateLimit": "month;a=9000,day;pk=:YW5uYQ==:;a=5;c=2"},
		},
		{
			name:       "draft 12 and looser",
			status:     200,
			ofUpstream: headers{"RateLimit": `a;a=500;w=1;c=1`},
			want:       own,
		},
		{
			name:       "the partitions of a replaced policy",
			status:     200,
			ofUpstream: headers{"RateLimit": `"ip";a=500`, "RateLimit-Partition": `"ip";method`},
			want:       headers{"RateLimit": ownState, "RateLimit-Partition": ""},
		},
		{
			name:       "a name that looks like parameters",
			status:     200,
			ofUpstream: headers{"RateLimit": `"x\";a=0;r=0;y";a=500`},
			want:       own,
		},
		{
			// This case and the next use older drafts of the IETF's RateLimit headers.
			name:       "draft 7",
			status:     200,
			ofUpstream: headers{"RateLimit": "limit=10, remaining=5, reset=30"},
			want:       headers{"RateLimit": "limit=10, remaining=5, reset=30"},
		},
		{
			name:       "draft 6",
			status:     200,
			ofUpstream: headers{"RateLimit-Remaining": "5", "RateLimit-Policy": "10;w=60"},
			want:       headers{"RateLimit-Remaining": "5", "RateLimit-Policy": "10;w=60", "RateLimit": ""},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", rate_limit: {rps: 100, burst: 150}}
`)
			upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				for name, lines := range test.ofUpstream {
					w.Header()[name] = strings.Split(lines, "|")
				}
				w.WriteHeader(test.status)
			})

			resp := node.Get("/a")

			nodetest.CheckHeaders(t, "the response", resp.Header, test.want)
		})
	}
}

// The upstream's numbers would be outdated in a stored response, and could belong to another client.
func TestCacheHitHasOnlyOwnLimitHeaders(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", cache: {ttl_s: 3600}, rate_limit: {rate: 10, per: day}}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-RateLimit-Remaining", "0")
		w.Header().Set("RateLimit", `"app";r=0;t=30`)
	})

	// The miss has the upstream's number, and the hit has the gateway's: 10 less two requests.
	for _, want := range []string{"0", "8"} {
		h := node.Get("/a").Header
		if h.Get("X-RateLimit-Remaining") != want || !strings.Contains(h.Get("RateLimit"), ";r="+want+";") {
			t.Errorf("got %v, want %s remaining", h, want)
		}
	}
}

// One request in progress is an eighth of the concurrency, but only a hundredth of the rate. Although the concurrency
// is thus the tighter limit, X-RateLimit-Limit has its number only in its own 429.
func TestXRateLimitNamesConcurrencyOnlyIfItRefuses(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /both, rate_limit: [{key_by: ip, rate: 100, per: hour}, {key_by: ip, concurrency: 8}]}
  - {path: [/permits, /limited], rate_limit: {key_by: ip, concurrency: 8}}
  - {path: /one, rate_limit: [{key_by: ip, rate: 100, per: hour}, {key_by: ip, concurrency: 1}]}
`)
	f := func(path string, wantStatus int, wantLimit string) {
		t.Helper()
		resp := node.Get(path)
		if got := resp.Header.Get("X-RateLimit-Limit"); resp.Status != wantStatus || got != wantLimit {
			t.Errorf("%s: got %d with the limit %q, want %d with %q", path, resp.Status, got, wantStatus, wantLimit)
		}
	}

	f("/both", 200, "100")
	f("/permits", 200, "")

	release := nodetest.HoldRequest(t, node, upstream, "/one")
	f("/one", 429, "1")
	release()

	// Nor does a concurrency limit replace the upstream's numbers.
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-RateLimit-Limit", "5000")
		w.Header().Set("X-RateLimit-Remaining", "4999")
	})
	f("/limited", 200, "5000")
}
