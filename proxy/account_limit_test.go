package proxy

import (
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// Some providers send a 429 without saying when to come back.
func TestOnlyStatus429HasADefaultRetryAfter(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name       string
		status     int
		retryAfter string
		want       time.Duration
	}{
		{name: "429 without the header", status: 429, want: 3 * time.Second}, // defaultLimitedTime
		{name: "429 that asks for no delay", status: 429, retryAfter: "0", want: 0},
		{name: "503 without the header", status: 503, want: 0},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var response fasthttp.ResponseHeader
			response.SetStatusCode(test.status)
			response.Set("Retry-After", test.retryAfter)

			if got := retryAfter(&response, time.Now()); got != test.want {
				t.Errorf("%d with %q: got %s, want %s", test.status, test.retryAfter, got, test.want)
			}
		})
	}
}

// If the gateway sends one credential for all clients, they share an account at the upstream, and so its rate limit.
func TestSetsCredentialFindsACredentialThatAllClientsShare(t *testing.T) {
	t.Parallel()
	type headers = map[string]secret.String
	tests := []struct {
		name         string
		routeSets    headers
		upstreamSets headers
		want         bool
	}{
		{
			name:         "a fixed key for the upstream",
			upstreamSets: headers{"X-Api-Key": "a"},
			want:         true,
		},
		{
			name:         "a fixed credential for the route",
			routeSets:    headers{"Authorization": "a"},
			upstreamSets: headers{"X-Tenant": "b"}, // no credential, and it leaves the route's in place
			want:         true,
		},
		{
			name:         "the upstream replaces the credential of the route with the key of the client",
			routeSets:    headers{"Authorization": "a"},
			upstreamSets: headers{"authorization": "{header:X-Key}"},
			want:         false,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			routeRules := rewrite.Rules[secret.String]{Set: test.routeSets}
			upstreamRules := rewrite.Rules[secret.String]{Set: test.upstreamSets}

			if got := setsCredential(routeRules, upstreamRules); got != test.want {
				t.Errorf("%v and %v: got %t, want %t", test.routeSets, test.upstreamSets, got, test.want)
			}
		})
	}
}
