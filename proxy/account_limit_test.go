package proxy

import (
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestDefaultOfRetryAfter(t *testing.T) {
	t.Parallel()

	type testCase struct {
		status     int
		retryAfter string
		want       time.Duration
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.retryAfter, tc.status), func(t *testing.T) {
			t.Helper()
			var h fasthttp.ResponseHeader
			h.SetStatusCode(tc.status)
			h.Set("Retry-After", tc.retryAfter)
			if got := retryAfter(&h, time.Now()); got != tc.want {
				t.Errorf("%d with %q: got %s, want %s", tc.status, tc.retryAfter, got, tc.want)
			}
		})
	}

	f(testCase{status: 429, want: 3 * time.Second})
	f(testCase{status: 429, retryAfter: "0", want: 0})
	f(testCase{status: 503, want: 0})
}

func TestSetsCredential(t *testing.T) {
	t.Parallel()
	type headers = map[string]secret.String

	type testCase struct {
		route    headers
		upstream headers
		want     bool
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.route, tc.upstream), func(t *testing.T) {
			t.Helper()
			routeRules := rewrite.Rules[secret.String]{Set: tc.route}
			upstreamRules := rewrite.Rules[secret.String]{Set: tc.upstream}
			if got := setsCredential(routeRules, upstreamRules); got != tc.want {
				t.Errorf("%v and %v: got %t", tc.route, tc.upstream, got)
			}
		})
	}

	f(testCase{upstream: headers{"X-Api-Key": "a"}, want: true})
	f(testCase{route: headers{"Authorization": "a"}, upstream: headers{"X-Tenant": "b"}, want: true})
	f(testCase{route: headers{"Authorization": "a"}, upstream: headers{"authorization": "{header:X-Key}"}, want: false})
}
