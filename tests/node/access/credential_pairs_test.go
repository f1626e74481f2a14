package access

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// credential is one way for a client to say who it is.
type credential struct {
	name   string
	user   string // empty if the credential is forged
	header string // the header that carries it; "?" for the query, and empty for a client certificate
	value  string // of that header or query
	secret string // what the upstream would find in the request; the value, if it is empty

	mayBeForUpstream bool // unless api_key_auth.forward is set
}

// place returns the header or the query parameter that carries the credential.
func (c credential) place() string {
	if c.header == "?" {
		name, _, _ := strings.Cut(c.value, "=")
		return "?" + strings.ToLower(name)
	}
	return c.header
}

// allCredentials returns a valid and a forged credential of each kind, in the order in which they decide. Each valid
// one has its own user.
func allCredentials(t *testing.T) []credential {
	cookieToken := harness.Token(t, "cora")
	queryToken := harness.Token(t, "quentin")
	forgedBasic := nodetest.BasicAuth("bas", "x")

	return []credential{
		{name: "JWT", user: "jane", header: "Authorization", value: "Bearer " + harness.Token(t, "jane")},
		{name: "forged JWT", header: "Authorization", value: "Bearer forged.bearer.token"},
		{name: "bearer key", user: "key:bert", header: "Authorization", value: "Bearer key-of-bert"},
		{name: "forged bearer key", header: "Authorization", value: "Bearer forged-bearer-key"},
		{name: "header key", user: "key:hans", header: "X-API-Key", value: "key-of-hans"},
		{name: "forged header key", header: "X-API-Key", value: "forged-header-key"},
		{name: "query key", user: "key:quinn", header: "?", value: "k=key-of-quinn", secret: "key-of-quinn"},
		{name: "Basic key", user: "key:bas", header: "Authorization", value: nodetest.BasicAuth("bas", "key-of-bas")},
		{name: "forged Basic key", header: "Authorization", value: forgedBasic, mayBeForUpstream: true},
		{name: "query JWT", user: "quentin", header: "?", value: "t=" + queryToken, secret: queryToken},
		{name: "forged query JWT", header: "?", value: "t=forged.query.token", secret: "forged.query.token"},
		{name: "certificate", user: "cert:carl"},
		{name: "cookie", user: "cora", header: "Cookie", value: "session=" + cookieToken, secret: cookieToken},
		{name: "forged cookie", header: "Cookie", value: "session=forged.cookie.token", secret: "forged.cookie.token"},
		{name: "forged query key", header: "?", value: "k=forged-key", secret: "forged-key", mayBeForUpstream: true},
		// The gateway does not read these, but CGI reads the first as X-API-Key, and some servers ignore the case.
		{name: "forged key for CGI", header: "X_API_Key", value: "forged-cgi-key"},
		{name: "forged K", header: "?", value: "K=forged-key", secret: "forged-key", mayBeForUpstream: true},
		{name: "forged T", header: "?", value: "T=forged-token", secret: "forged-token"},
	}
}

// An upstream may trust every credential that the gateway lets through. So of two credentials, it must get at most the
// one of the user whom the gateway has authenticated, also through placeholders.
func TestOnlyTheVerifiedCredentialOfAPairIsForwarded(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "gateway")
	clientFile, clientKeyFile := testutil.WriteCertificate(t, dir, "carl") // it is self-signed, and so its own CA
	certificate := testutil.Must(tls.LoadX509KeyPair(clientFile, clientKeyFile))

	withoutCertificate := nodetest.HTTP2Client(t, &tls.Config{InsecureSkipVerify: true})
	withCertificate := nodetest.HTTP2Client(t, &tls.Config{
		InsecureSkipVerify: true,
		Certificates:       []tls.Certificate{certificate},
	})
	send := func(t *testing.T, url string, pair []credential) harness.Response {
		client := withoutCertificate
		headers := []string{"Accept", "text/event-stream"} // for jwt_query
		var parameters []string
		for _, c := range pair {
			switch c.header {
			case "":
				client = withCertificate
			case "?":
				parameters = append(parameters, c.value)
			default:
				headers = append(headers, c.header, c.value)
			}
		}
		url += "?" + strings.Join(parameters, "&")
		return nodetest.SendHTTP2(t, client, http.MethodGet, url, nil, headers...)
	}

	for _, forwardsKeys := range []bool{false, true} {
		node, _ := nodetest.Start(t, fmt.Sprintf("api_key_auth: {query: k, basic: true, forward: %t}", forwardsKeys)+`
jwt_cookie: session
jwt_query: t
api_keys:
  - {name: bert, hash: "`+nodetest.KeyHash("key-of-bert")+`"}
  - {name: hans, hash: "`+nodetest.KeyHash("key-of-hans")+`"}
  - {name: quinn, hash: "`+nodetest.KeyHash("key-of-quinn")+`"}
  - {name: bas, hash: "`+nodetest.KeyHash("key-of-bas")+`"}
defaults:
  upstream: "${UPSTREAM}"
  request_headers:
    set: {X-Cookie: "{cookie:session}", X-Header: "{header:X-API-Key}", X-Query: "{query:k}{query:t}", X-Uri: "{uri}"}
  rate_limit: {key_by: ip, rps: 10000}   # also for failed attempts
routes:
  - {path: /required, auth_required: true}
  - {path: /optional, auth_optional: true}
`, fmt.Sprintf("tls: {cert_file: %q, key_file: %q, client_ca_file: %q}", certFile, keyFile, clientFile))

		all := allCredentials(t)
		for i, first := range all {
			for _, second := range all[i+1:] {
				if first.place() == second.place() {
					continue
				}

				for _, path := range []string{"/required", "/optional"} {
					name := fmt.Sprintf("%s and %s at %s, forward %t", first.name, second.name, path[1:], forwardsKeys)
					t.Run(name, func(t *testing.T) {
						resp := send(t, "https://"+node.Addr+path, []credential{first, second})

						checkPair(t, resp, first, second, forwardsKeys)
					})
				}
			}
		}
	}
}

// checkPair checks the response to a request with two credentials, of which the first decides.
func checkPair(t *testing.T, resp harness.Response, first, second credential, forwardsKeys bool) {
	t.Helper()

	isKey := func(c credential) bool { return strings.HasSuffix(c.name, "key") }
	isRefused := resp.Status == http.StatusBadRequest || resp.Status == http.StatusUnauthorized
	mayBeRefused := first.user == "" || (isKey(first) && isKey(second)) // two different keys are ambiguous
	if isRefused && mayBeRefused {
		return
	}

	received := nodetest.Received(t, resp)
	if got := http.Header(received.Headers).Get("X-User-ID"); got != first.user {
		t.Errorf("the upstream got the user %q, want %q", got, first.user)
	}

	request := string(testutil.Must(json.Marshal(received)))
	for _, c := range []credential{first, second} {
		isVerified := c == first && c.user != ""
		mayStay := isVerified || (c.mayBeForUpstream && !forwardsKeys)
		mustStay := mayStay && (forwardsKeys || !isKey(c) || c.mayBeForUpstream)

		secret := cmp.Or(c.secret, c.value)
		hasArrived := strings.Contains(request, secret)

		switch {
		case c.header == "": // a certificate ends at the gateway
		case hasArrived && !mayStay:
			t.Errorf("the upstream got the unverified %s: %s", c.name, request)
		case !hasArrived && mustStay:
			t.Errorf("the upstream did not get the %s: %s", c.name, request)
		}
	}
}

// The gateway does not read these credentials, but Django REST framework and Python's http.cookies do.
func TestMalformedCredentialsAreNotForwarded(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
api_key_auth: {basic: true, forward: true}
jwt_cookie: session
api_keys: [{name: hans, hash: "`+nodetest.KeyHash("key-of-hans")+`"}]
routes: [{path: /optional, upstream: "${UPSTREAM}", auth_optional: true}]`)

	for _, test := range []struct{ header, value, want string }{
		{"Authorization", "Basic cm9vdDpmb3JnZWQ==", ""},
		{"Authorization", "Basic cm9v*dDpmb3JnZWQ=", ""},
		{"Cookie", "a=b session=forged; c=d", "c=d"},
		{"Cookie", "a=b,session =forged", ""},
		{"Cookie", "a=my session, sessions=2", "a=my session, sessions=2"},
	} {
		for _, key := range []string{"", "key-of-hans"} {
			received := nodetest.Received(t, node.Get("/optional", test.header, test.value, "X-API-Key", key))

			if got := http.Header(received.Headers).Get(test.header); got != test.want {
				t.Errorf("%q beside the key %q: the upstream got %q, want %q", test.value, key, got, test.want)
			}
		}
	}
}
