package virtual

import (
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Nodes of different releases share these keys, and a renamed key resets its limit for every caller. So the names must
// not change, except together with the encoding of their values. The clock of the fake Redis shows 2027-01-15.
func TestNamesOfLimitKeysInRedis(t *testing.T) {
	t.Parallel()
	f := func(name, config string, want ...string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			inBubble(t, func(w http.ResponseWriter, _ *http.Request) {
				time.Sleep(100 * time.Millisecond)
				w.WriteHeader(http.StatusForbidden)
			}, func(b *bubble) {
				redis := b.withRedis()
				g := b.start(`jwt: {secret: "` + harness.Secret + `"}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
` + config)
				time.Sleep(time.Second)
				token := harness.SignToken(b, "HS256", harness.Secret, map[string]any{
					"iss":  "api-gateway",
					"sub":  "ann",
					"team": "red",
					"exp":  time.Now().Add(time.Hour).Unix(),
				})
				for range 3 { // enough for a lease, and for a queue
					g.dial("GET /a?v=2 HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer " + token + "\r\nX-Tool: a,b\r\n" +
						"X-Key: secret\r\nX-Long: " + strings.Repeat("a", 129) + "\r\n\r\n")
				}
				var got []string
				for range 10 {
					got = append(got, redis.Keys()...)
					time.Sleep(200 * time.Millisecond)
					synctest.Wait()
				}
				got = slices.DeleteFunc(got, regexp.MustCompile("probe|losses").MatchString) // package losses pins its own
				for i, key := range got {
					name, hasPrefix := strings.CutPrefix(key, "rate:test:") // the key_prefix of the fake Redis
					if !hasPrefix {
						b.Errorf("the key %s lacks the prefix", key)
					}
					got[i] = regexp.MustCompile(`:count:.+`).ReplaceAllString(name, ":count:NODE")
				}
				slices.Sort(got)
				if diff := cmp.Diff(want, slices.Compact(got)); diff != "" {
					b.Errorf("keys (-want +got):\n%s", diff)
				}
			})
		})
	}
	orders := func(limits string) string { return "routes: [{name: orders, path: /a, rate_limit: [" + limits + "]}]" }

	const quota = "quota: 9, per: month"

	f("rates", orders(`{key_by: user, rps: 3, strict: false}, {key_by: ip, rate: 3, per: minute}`),
		"{route%3Aorders|ip/minute:127.0.0.1}",
		"{route%3Aorders|ip/minute:127.0.0.1}:refunded:leases",
		"{route%3Aorders|user:ann}",
		"{route%3Aorders|user:ann}:refunded:leases")
	f("quotas", orders(`{key_by: user, quota: 9, per: day}, {key_by: user, quota: 9, per: week},
		{key_by: user, quota: 1000000, per: month}`),
		"{route%3Aorders|user/quota-day:ann:2027-01-15}:count",
		"{route%3Aorders|user/quota-day:ann:2027-01-15}:count:NODE",
		"{route%3Aorders|user/quota-month:ann:2027-01}:count",
		"{route%3Aorders|user/quota-month:ann:2027-01}:count:NODE",
		"{route%3Aorders|user/quota-week:ann:2027-W02}:count",
		"{route%3Aorders|user/quota-week:ann:2027-W02}:count:NODE")
	f("refunds", orders(`{key_by: user, quota: 9, per: day, cost_from: "header:X-Cost"}`),
		"{route%3Aorders|user/quota-day:ann:2027-01-15}:count",
		"{route%3Aorders|user/quota-day:ann:2027-01-15}:count:NODE")
	f("concurrency", orders(`{key_by: user, concurrency: 1, wait_ms: 1000}`),
		"{route%3Aorders|user/concurrency:ann:permits}",
		"{route%3Aorders|user/concurrency:ann:permits}:nodes",
		"{route%3Aorders|user/concurrency:ann:permits}:queue")
	f("failed logins", orders(`{key_by: ip, rate: 5, per: hour, cost_from: "status:403"}`),
		"rate:{route%3Aorders|ip/hour:127.0.0.1}720000")
	f("callers", orders(`{key_by: "claim:team", `+quota+`}, {key_by: [user, "header:X-Tool"], `+quota+`},
		{key_by: "header:X-Key", `+quota+`}, {key_by: "header:X-Long", `+quota+`}, {key_by: "header:X-No", `+quota+`}`),
		"{ip%3Aroute%3Aorders|header%3AX-No/quota-month:127.0.0.1:2027-01}:count",
		"{ip%3Aroute%3Aorders|header%3AX-No/quota-month:127.0.0.1:2027-01}:count:NODE",
		"{route%3Aorders|claim%3Ateam/quota-month:red:2027-01}:count",
		"{route%3Aorders|claim%3Ateam/quota-month:red:2027-01}:count:NODE",
		"{route%3Aorders|header%3AX-Key/quota-month:hash:2bb80d537b1da3e38bd30361aa855686:2027-01}:count",
		"{route%3Aorders|header%3AX-Key/quota-month:hash:2bb80d537b1da3e38bd30361aa855686:2027-01}:count:NODE",
		"{route%3Aorders|header%3AX-Long/quota-month:sha256:wSywJKLlVRzKDgj86PHF4xRVXMP-9jKe6ZSj23UhZq4:2027-01}:count",
		"{route%3Aorders|header%3AX-Long/quota-month:sha256:wSywJKLlVRzKDgj86PHF4xRVXMP-9jKe6ZSj23UhZq4:2027-01}:count:NODE",
		"{route%3Aorders|user+header%3AX-Tool/quota-month:ann,a%2Cb:2027-01}:count",
		"{route%3Aorders|user+header%3AX-Tool/quota-month:ann,a%2Cb:2027-01}:count:NODE")
	f("named limit", orders(`{name: monthly, key_by: user, `+quota+`}`),
		"{name%3Amonthly:ann:2027-01}:count",
		"{name%3Amonthly:ann:2027-01}:count:NODE")
	f("route without a name",
		`routes: [{path: [/b, /a], methods: [POST, GET], hosts: [b, A], rate_limit: {key_by: user, `+quota+`}}]`,
		"{GET,POST a,b/a /b|user/quota-month:ann:2027-01}:count",
		"{GET,POST a,b/a /b|user/quota-month:ann:2027-01}:count:NODE")
	f("variant without a name", `routes: [{path: /a}, {path: /a, query: {v: "2"}, rate_limit: {`+quota+`}}]`,
		"{/a hash%3A903353b639be1c8187b4944c35972d6f|ip/quota-month:127.0.0.1:2027-01}:count",
		"{/a hash%3A903353b639be1c8187b4944c35972d6f|ip/quota-month:127.0.0.1:2027-01}:count:NODE")
	f("global limit and plan", `global_rate_limit: {`+quota+`}
plans: {default: [{rps: 3}, {`+quota+`}]}
routes: [{path: /a}]`,
		"{global|global/quota-month::2027-01}:count",
		"{global|global/quota-month::2027-01}:count:NODE",
		"{plan%3Adefault|user:ann}",
		"{plan%3Adefault|user:ann}:refunded:leases",
		"{plan|user/quota-month:ann:2027-01}:count",
		"{plan|user/quota-month:ann:2027-01}:count:NODE")
}

func TestRenamingAQuotaBackRestoresItsCount(t *testing.T) {
	t.Parallel()
	inBubble(t, func(http.ResponseWriter, *http.Request) {}, func(b *bubble) {
		b.withRedis()
		expectUsedAfterRequest := func(name string, want int) {
			g := b.start(`routes: [{path: /a, respond: {}, ` +
				`rate_limit: {name: ` + name + `, key_by: global, quota: 9, per: month, strict: true}}]`)
			time.Sleep(time.Second)

			g.get("/a")
			if got := g.used(name, ""); got != want {
				b.Errorf("%s: used %d, want %d", name, got, want)
			}
		}

		expectUsedAfterRequest("calls", 1)
		expectUsedAfterRequest("renamed", 1)
		expectUsedAfterRequest("calls", 2)
	})
}
