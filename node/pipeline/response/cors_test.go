package response

import (
	"bytes"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// corsHeaders are the headers of a response that concern CORS. Several values of one header are joined with "|".
type corsHeaders struct {
	allowOrigin, allowCredentials, allowPrivateNetwork string
	allowMethods, allowHeaders, maxAge, exposeHeaders  string
	vary                                               string
}

// corsRequest is a request to a gateway whose upstream allows everything: all origins, credentials and private
// networks.
type corsRequest struct {
	policy      config.CORS
	isPreflight bool
	origins     []string // each is an Origin header
}

// respond applies the policy to the upstream's response.
func (r corsRequest) respond() corsHeaders {
	var req fasthttp.Request
	for _, origin := range r.origins {
		req.Header.Add("Origin", origin)
	}

	var resp fasthttp.ResponseHeader
	resp.Set("Access-Control-Allow-Origin", "*")
	resp.Set("Access-Control-Allow-Credentials", "true")
	resp.Set("Access-Control-Allow-Private-Network", "true")

	const hasRateLimits = false
	policy := routes.NewCORS(r.policy)
	deleteOwnHeaders(&resp, policy.IsEnabled(), hasRateLimits)
	policy.Apply(originOf(&req.Header), &resp, r.isPreflight)

	header := func(name string) string { return string(bytes.Join(resp.PeekAll(name), []byte("|"))) }
	return corsHeaders{
		allowOrigin:         header("Access-Control-Allow-Origin"),
		allowCredentials:    header("Access-Control-Allow-Credentials"),
		allowPrivateNetwork: header("Access-Control-Allow-Private-Network"),
		allowMethods:        header("Access-Control-Allow-Methods"),
		allowHeaders:        header("Access-Control-Allow-Headers"),
		maxAge:              header("Access-Control-Max-Age"),
		exposeHeaders:       header("Access-Control-Expose-Headers"),
		vary:                header("Vary"),
	}
}

// The upstream allows everything. A policy replaces its headers, and allows only origins that match exactly.
func TestCORSPolicyReplacesTheHeadersOfTheUpstream(t *testing.T) {
	t.Parallel()
	const app = "https://app.example"
	noPolicy := config.CORS{}
	oneOrigin := config.CORS{AllowOrigins: []string{app}}
	withCredentials := config.CORS{AllowOrigins: []string{app}, AllowCredentials: true}
	anyOrigin := config.CORS{AllowOrigins: []string{"*"}}

	f := func(policy config.CORS, origins []string, want corsHeaders) {
		t.Helper()
		t.Run(testutil.CaseName(policy.AllowOrigins, origins), func(t *testing.T) {
			t.Helper()
			got := corsRequest{policy: policy, origins: origins}.respond()
			got.exposeHeaders = "" // the default list is not the subject here

			if got != want {
				t.Errorf("%q for %q: got %+v, want %+v", origins, policy.AllowOrigins, got, want)
			}
		})
	}

	unchanged := corsHeaders{allowOrigin: "*", allowCredentials: "true", allowPrivateNetwork: "true"}
	f(noPolicy, []string{"https://evil.example"}, unchanged)

	f(oneOrigin, []string{app}, corsHeaders{allowOrigin: app, vary: "Origin"})
	f(withCredentials, []string{app}, corsHeaders{allowOrigin: app, allowCredentials: "true", vary: "Origin"})

	// Vary stays, so that a cache does not give this response to the allowed origin.
	notAllowed := corsHeaders{vary: "Origin"}
	f(withCredentials, []string{"https://evil.example"}, notAllowed)
	f(withCredentials, []string{"null"}, notAllowed) // a sandboxed frame
	f(withCredentials, []string{"https://app.example.evil.example"}, notAllowed)
	f(withCredentials, []string{"https://evil.example/https://app.example"}, notAllowed)
	f(withCredentials, []string{"http://app.example"}, notAllowed)
	f(withCredentials, []string{"https://app.example:8443"}, notAllowed)
	f(withCredentials, []string{"HTTPS://APP.EXAMPLE"}, notAllowed)
	f(withCredentials, []string{app, "https://evil.example"}, notAllowed) // two Origin headers
	f(withCredentials, []string{}, notAllowed)

	f(anyOrigin, []string{"https://anyone.example"}, corsHeaders{allowOrigin: "*"})
	f(anyOrigin, []string{"null"}, corsHeaders{allowOrigin: "*"})
	f(anyOrigin, []string{}, corsHeaders{allowOrigin: "*"}) // a cache may serve it to a request with an origin
}

func TestPreflightTellsOnlyAnAllowedOriginWhatItMaySend(t *testing.T) {
	t.Parallel()
	policy := config.CORS{
		AllowOrigins:  []string{"https://app.example"},
		AllowMethods:  []string{"GET", "PUT"},
		AllowHeaders:  []string{"Authorization"},
		MaxAgeS:       600,
		ExposeHeaders: []string{"X-Total"}, // does not belong in a preflight
	}
	f := func(origin string, want corsHeaders) {
		t.Helper()
		t.Run(testutil.CaseName(origin), func(t *testing.T) {
			t.Helper()
			preflight := corsRequest{policy: policy, isPreflight: true, origins: []string{origin}}
			if got := preflight.respond(); got != want {
				t.Errorf("%s: got %+v, want %+v", origin, got, want)
			}
		})
	}

	const vary = "Origin, Access-Control-Request-Method, Access-Control-Request-Headers"
	f("https://app.example", corsHeaders{
		allowOrigin:  "https://app.example",
		allowMethods: "GET, PUT",
		allowHeaders: "Authorization",
		maxAge:       "600",
		vary:         vary,
	})
	f("https://evil.example", corsHeaders{vary: vary})
	f("null", corsHeaders{vary: vary})
}
