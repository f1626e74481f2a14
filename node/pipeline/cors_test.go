package pipeline

import (
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// corsRequest is a request to a gateway whose upstream allows all origins.
type corsRequest struct {
	policy      config.CORS
	isPreflight bool
	headers     []string // such as "Origin: null"
}

// respond returns a function that looks up a header of the response. It joins several values with "|".
func (r corsRequest) respond() (header func(name string) string) {
	var req fasthttp.Request
	for _, h := range r.headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Add(name, value)
	}

	var resp fasthttp.ResponseHeader
	resp.Set("Access-Control-Allow-Origin", "*")
	resp.Set("Access-Control-Allow-Credentials", "true")
	resp.Set("Access-Control-Allow-Private-Network", "true")

	policy := routes.NewCORS(r.policy)
	deleteOwnHeaders(&resp, policy.IsEnabled(), false)
	policy.Apply(originOf(&req.Header), &resp, r.isPreflight)

	return func(name string) string {
		var values []string
		for _, v := range resp.PeekAll(name) {
			values = append(values, string(v))
		}
		return strings.Join(values, "|")
	}
}

func TestCORSPolicy(t *testing.T) {
	t.Parallel()
	oneOrigin := config.CORS{AllowOrigins: []string{"https://app.example"}}
	withCredentials := config.CORS{AllowOrigins: []string{"https://app.example"}, AllowCredentials: true}
	anyOrigin := config.CORS{AllowOrigins: []string{"*"}}

	type responseHeaders struct{ allowOrigin, allowCredentials, vary, allowPrivateNetwork string }
	f := func(c config.CORS, want responseHeaders, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(headers, want), func(t *testing.T) {
			t.Helper()

			header := corsRequest{policy: c, headers: headers}.respond()
			got := responseHeaders{
				allowOrigin:         header("Access-Control-Allow-Origin"),
				allowCredentials:    header("Access-Control-Allow-Credentials"),
				vary:                header("Vary"),
				allowPrivateNetwork: header("Access-Control-Allow-Private-Network"),
			}
			if got != want {
				t.Errorf("%v %q: got %+v, want %+v", c.AllowOrigins, headers, got, want)
			}
		})
	}

	// Without a policy, the headers of the upstream are kept.
	f(config.CORS{}, responseHeaders{allowOrigin: "*", allowCredentials: "true", allowPrivateNetwork: "true"},
		"Origin: https://evil.example")

	f(oneOrigin, responseHeaders{allowOrigin: "https://app.example", vary: "Origin"}, "Origin: https://app.example")
	f(withCredentials, responseHeaders{allowOrigin: "https://app.example", allowCredentials: "true", vary: "Origin"},
		"Origin: https://app.example")

	notAllowed := responseHeaders{vary: "Origin"}
	f(withCredentials, notAllowed, "Origin: https://evil.example")
	f(withCredentials, notAllowed, "Origin: null") // a sandboxed frame
	f(withCredentials, notAllowed, "Origin: https://app.example.evil.example")
	f(withCredentials, notAllowed, "Origin: https://evil.example/https://app.example")
	f(withCredentials, notAllowed, "Origin: http://app.example")
	f(withCredentials, notAllowed, "Origin: https://app.example:8443")
	f(withCredentials, notAllowed, "Origin: HTTPS://APP.EXAMPLE")
	f(withCredentials, notAllowed, "Origin: https://app.example", "Origin: https://evil.example")
	f(withCredentials, notAllowed)

	f(anyOrigin, responseHeaders{allowOrigin: "*"}, "Origin: https://anyone.example")
	f(anyOrigin, responseHeaders{allowOrigin: "*"}, "Origin: null")
	f(anyOrigin, responseHeaders{allowOrigin: "*"}) // a cache may keep the response for a request with an origin
}

func TestPreflightPolicy(t *testing.T) {
	t.Parallel()
	c := config.CORS{
		AllowOrigins:  []string{"https://app.example"},
		AllowMethods:  []string{"GET", "PUT"},
		AllowHeaders:  []string{"Authorization"},
		MaxAgeS:       600,
		ExposeHeaders: []string{"X-Total"},
	}

	type responseHeaders struct{ allowOrigin, allowMethods, allowHeaders, maxAge, exposeHeaders, vary string }
	f := func(want responseHeaders, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(headers), func(t *testing.T) {
			t.Helper()

			header := corsRequest{policy: c, isPreflight: true, headers: headers}.respond()
			got := responseHeaders{
				allowOrigin:   header("Access-Control-Allow-Origin"),
				allowMethods:  header("Access-Control-Allow-Methods"),
				allowHeaders:  header("Access-Control-Allow-Headers"),
				maxAge:        header("Access-Control-Max-Age"),
				exposeHeaders: header("Access-Control-Expose-Headers"),
				vary:          header("Vary"),
			}
			if got != want {
				t.Errorf("%q: got %+v, want %+v", headers, got, want)
			}
		})
	}

	const vary = "Origin, Access-Control-Request-Method, Access-Control-Request-Headers"
	f(responseHeaders{
		allowOrigin:  "https://app.example",
		allowMethods: "GET, PUT",
		allowHeaders: "Authorization",
		maxAge:       "600",
		vary:         vary,
	}, "Origin: https://app.example")
	f(responseHeaders{vary: vary}, "Origin: https://evil.example")
	f(responseHeaders{vary: vary}, "Origin: null")
}
