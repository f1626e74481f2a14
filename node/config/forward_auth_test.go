package config

import (
	"fmt"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestInvalidForwardAuth(t *testing.T) {
	t.Parallel()
	f := func(want string, change func(*ForwardAuth)) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			var settings ForwardAuth
			settings.SetDefaults()
			settings.URL = "http://auth.example.com/check?from=gateway"

			change(&settings)

			checkErrorPrefix(t, fmt.Sprintf("%+v", settings), settings.Validate(), want)
		})
	}

	f(valid, func(*ForwardAuth) {})
	f(valid, func(c *ForwardAuth) {
		c.UserHeader = "X-User"
		c.Claims = map[string]string{"tenant": "X-Tenant"}
	})

	f(`url: must be an http or https URL without user and fragment, got "ftp://a"`,
		func(c *ForwardAuth) { c.URL = "ftp://a" })
	f("url: must be", func(c *ForwardAuth) { c.URL = "http://user@a" })
	f(`url: must have a canonical path, got "http://a/b/../c"`, func(c *ForwardAuth) { c.URL = "http://a/b/../c" })
	f("timeout_ms: must be between 1 and 60000, got 0", func(c *ForwardAuth) { c.TimeoutMS = 0 })
	f("ttl_s: must be between", func(c *ForwardAuth) { c.TTLS = -1 })

	f(`request_headers[0]: must be the name of a header, got "a b"`,
		func(c *ForwardAuth) { c.RequestHeaders = []string{"a b"} })
	f(`user_header: must be the name of a header, got "a b"`, func(c *ForwardAuth) { c.UserHeader = "a b" })
	// The service may set Authorization, but no header that frames the request.
	f("upstream_headers[1]: ", func(c *ForwardAuth) { c.UpstreamHeaders = []string{"Authorization", "Content-Length"} })
	f("claims.tenant: must map a claim to a header", func(c *ForwardAuth) {
		c.UserHeader = "X-User"
		c.Claims = map[string]string{"tenant": ""}
	})
}
