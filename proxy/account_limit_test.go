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
	f := func(status int, value string, want time.Duration) {
		t.Helper()
		t.Run(testutil.CaseName(value, status), func(t *testing.T) {
			t.Helper()
			var h fasthttp.ResponseHeader
			h.SetStatusCode(status)
			h.Set("Retry-After", value)
			if got := retryAfter(&h, time.Now()); got != want {
				t.Errorf("%d with %q: got %s, want %s", status, value, got, want)
			}
		})
	}
	f(429, "", 3*time.Second)
	f(429, "0", 0)
	f(503, "", 0)
}

func TestSetsCredential(t *testing.T) {
	t.Parallel()
	type headers = map[string]secret.String
	f := func(route, upstream headers, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(route, upstream), func(t *testing.T) {
			t.Helper()
			if got := setsCredential(rewrite.Rules[secret.String]{Set: route}, rewrite.Rules[secret.String]{Set: upstream}); got != want {
				t.Errorf("%v and %v: got %t", route, upstream, got)
			}
		})
	}
	f(nil, headers{"X-Api-Key": "a"}, true)
	f(headers{"Authorization": "a"}, headers{"X-Tenant": "b"}, true)
	f(headers{"Authorization": "a"}, headers{"authorization": "{header:X-Key}"}, false)
}
