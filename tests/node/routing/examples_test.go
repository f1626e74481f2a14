package routing

import (
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// exampleCase is a request for the host a.example, and its expected result. Headers are lines such as "Accept: */*".
type exampleCase struct {
	request string // the method, and a path for the main port or a URL for the plain one
	headers []string

	wantUpstream string   // its host name in the configuration; empty: the request must reach none
	wantURI      string   // that the upstream receives
	wantReceived []string // among the headers that the upstream receives

	wantStatus     int      // of a response of the gateway itself
	wantHeaders    []string // among the headers of the response
	wantBody       string
	wantBodyPrefix string

	wantAbsent string // a text that is neither in the forwarded request nor in the response
}

// exampleCases returns the cases for each file in deploy/examples. Each upstream responds as [exampleUpstream].
func exampleCases() map[string][]exampleCase {
	toHTTPS := exampleCase{
		request:     "POST http://a.example/a?b=c",
		wantStatus:  308,
		wantHeaders: []string{"Location: https://a.example/a?b=c"},
	}
	const hsts = "Strict-Transport-Security: max-age=31536000; includeSubDomains"
	return map[string][]exampleCase{
		"appflowy": {
			{
				request:      "GET /console/users",
				headers:      []string{"X-Scheme: forged"},
				wantUpstream: "console",
				wantURI:      "/console/users",
				wantReceived: []string{"X-Scheme: https"},
				wantAbsent:   "forged",
			},
			{
				request:      "GET http://a.example/console/",
				wantUpstream: "console",
				wantURI:      "/console/",
				wantReceived: []string{"X-Scheme: http"},
			},
			{
				request:      "POST /gotrue/token?grant_type=password",
				wantUpstream: "gotrue",
				wantURI:      "/token?grant_type=password",
				wantReceived: []string{"Host: a.example"},
			},
			{request: "GET /ws/v1", wantUpstream: "cloud", wantURI: "/ws/v1"},
			{
				request:      "PUT /minio-api/b/a%20b?X-Amz-Signature=1",
				wantUpstream: "minio",
				wantURI:      "/b/a%20b?X-Amz-Signature=1",
				wantReceived: []string{"Host: minio:9000"},
			},
		},
		"bitwarden": {
			toHTTPS,
			{
				request:      "GET /api/sync",
				wantUpstream: "api",
				wantURI:      "/sync",
				wantReceived: []string{"X-Forwarded-Prefix: /api"},
			},
			{
				request:      "POST /identity/connect/token",
				wantUpstream: "identity",
				wantURI:      "/identity/connect/token",
				wantReceived: []string{"Host: a.example"},
			},
		},
		"budibase": {
			{
				request:     "GET /builder/app/7/data?a=b",
				wantStatus:  301,
				wantHeaders: []string{"Location: /builder/workspace/7/data?a=b"},
			},
			{
				request:      "GET /app_dev_1/page",
				headers:      []string{"Accept-Encoding: gzip"},
				wantUpstream: "apps",
				wantURI:      "/app_dev_1/page",
				wantHeaders:  []string{"Content-Encoding: gzip"},
			},
			{
				request:      "GET /api/global/self",
				wantUpstream: "worker",
				wantURI:      "/api/global/self",
				// This is the burst of the limit "api". Webhooks have their own limit of 10.
				wantHeaders: []string{"X-Ratelimit-Limit: 40"},
			},
			{
				request:      "POST /api/webhooks/1",
				wantUpstream: "apps",
				wantURI:      "/api/webhooks/1",
				wantHeaders:  []string{"X-Ratelimit-Limit: 10"},
			},
			{
				request:      "GET /files/signed/a?s=1",
				wantUpstream: "minio",
				wantURI:      "/a?s=1",
				wantReceived: []string{"Host: minio-service"},
			},
			{
				// This spelling would avoid the limit of /api/*. A browser gets the example's error page.
				request:        "GET /API/x",
				headers:        []string{"Accept: text/html"},
				wantStatus:     400,
				wantHeaders:    []string{"X-Frame-Options: SAMEORIGIN"},
				wantBodyPrefix: "<!doctype html>",
			},
		},
		"chatwoot": {
			toHTTPS,
			{
				request:      "GET /api/v1",
				headers:      []string{"api_access_token: t"},
				wantUpstream: "chatwoot",
				wantURI:      "/api/v1",
				wantReceived: []string{"Api_access_token: t", "X-Forwarded-Proto: https"},
				wantHeaders:  []string{hsts},
			},
		},
		"harbor": {
			toHTTPS,
			{
				request:      "GET /",
				wantUpstream: "portal",
				wantURI:      "/",
				wantHeaders:  []string{"Set-Cookie: id=1; HttpOnly; Secure", "X-Frame-Options: DENY"},
			},
			{
				request:      "POST /c/login",
				wantUpstream: "core",
				wantURI:      "/c/login",
				wantHeaders:  []string{"Set-Cookie: id=1; Secure"},
			},
			{
				request:      "PUT /v2/a/blobs/uploads/1",
				headers:      []string{"Authorization: Bearer t"},
				wantUpstream: "core",
				wantURI:      "/v2/a/blobs/uploads/1",
				wantReceived: []string{"Authorization: Bearer t"},
			},
			{request: "POST /service/notifications/jobs", wantStatus: 404, wantHeaders: []string{hsts}},
			{request: "GET /v1/_ping", wantStatus: 404},
		},
		"huly": {
			{
				// A path that is a JWT goes to the transactor, and one that only begins like it does not.
				request:      "GET /eyJhbGci.e30.c2ln?sessionId=1",
				wantUpstream: "transactor",
				wantURI:      "/eyJhbGci.e30.c2ln?sessionId=1",
			},
			{request: "GET /eyes", wantUpstream: "front", wantURI: "/eyes"},
			{request: "POST /_accounts", wantUpstream: "account", wantURI: "/"},
		},
		"internal-service": {toHTTPS, {
			request:      "GET /a",
			wantUpstream: "service",
			wantURI:      "/a",
			wantReceived: []string{"X-Real-Ip: 127.0.0.1"},
		}},
		"lasuite-docs": {
			toHTTPS,
			{
				request:      "GET /collaboration/ws/?room=1",
				wantUpstream: "collaboration",
				wantURI:      "/collaboration/ws/?room=1",
			},
			{request: "GET /docs/1/", wantUpstream: "frontend", wantURI: "/docs/1/"},
			{
				request:      "GET /api/v1.0/users/",
				headers:      []string{"Authorization: Bearer t"},
				wantUpstream: "backend",
				wantURI:      "/api/v1.0/users/",
				wantReceived: []string{"Authorization: Bearer t"},
			},
			{
				// The route's authorization service signs the request for the object store.
				request:      "GET /media/1/a.png",
				wantUpstream: "minio",
				wantURI:      "/docs-media/1/a.png",
				wantReceived: []string{"Authorization: signed /media/1/a.png", "Host: minio:9000"},
			},
		},
		"lemmy": {
			{request: "GET /c/go", headers: []string{"Accept: text/html"}, wantUpstream: "ui", wantURI: "/c/go"},
			{
				request:      "GET /c/go",
				headers:      []string{"Accept: application/activity+json, application/ld+json"},
				wantUpstream: "lemmy",
				wantURI:      "/c/go",
			},
			{
				request: "GET /c/go",
				headers: []string{
					`Accept: application/ld+json; profile="https://www.w3.org/ns/activitystreams"`,
				},
				wantUpstream: "lemmy",
				wantURI:      "/c/go",
			},
			{request: "POST /inbox", wantUpstream: "lemmy", wantURI: "/inbox"},
			{request: "GET /c/go/?page=2", wantStatus: 308, wantHeaders: []string{"Location: /c/go?page=2"}},
			{request: "DELETE /pictrs/image/1", wantUpstream: "lemmy", wantURI: "/pictrs/image/1"},
		},
		"revolt": {
			toHTTPS,
			{
				request:      "GET /autumn/moved",
				wantUpstream: "autumn",
				wantURI:      "/moved",
				wantHeaders:  []string{"Location: /autumn/new"},
			},
			{request: "GET /moved", wantUpstream: "web", wantURI: "/moved", wantHeaders: []string{"Location: /new"}},
		},
		"rybbit": {
			{
				request:      "GET /api/script.js",
				headers:      []string{"Accept-Encoding: gzip, zstd"},
				wantUpstream: "backend",
				wantURI:      "/api/script.js",
				wantHeaders:  []string{"Content-Encoding: zstd"},
			},
			{
				request:      "GET /",
				headers:      []string{"Accept-Encoding: identity"},
				wantUpstream: "client",
				wantURI:      "/",
				wantAbsent:   "Content-Encoding",
			},
		},
		"supabase": {
			{
				request:      "GET /rest/v1/a",
				headers:      []string{"apikey: anon-key", "Authorization: Bearer a.b.c"},
				wantUpstream: "postgrest",
				wantURI:      "/a",
				wantReceived: []string{"Apikey: anon-key", "Authorization: Bearer a.b.c"},
			},
			{
				request:      "GET http://a.example/rest/v1/a?apikey=anon-key&id=eq.1",
				wantUpstream: "postgrest",
				wantURI:      "/a?id=eq.1",
			},
			{
				request:      "POST /graphql/v1?apikey=anon-key",
				wantUpstream: "postgrest",
				wantURI:      "/rpc/graphql",
				wantReceived: []string{"Content-Profile: graphql_public"},
			},
			{
				request:    "OPTIONS /rest/v1/a",
				headers:    []string{"Origin: https://app.example", "Access-Control-Request-Method: PATCH"},
				wantStatus: 204,
				wantHeaders: []string{
					"Access-Control-Allow-Origin: *",
					"Access-Control-Allow-Headers: Authorization, *",
				},
			},
			{
				request:      "GET /rest/v1/a",
				headers:      []string{"Origin: https://app.example", "apikey: anon-key"},
				wantUpstream: "postgrest",
				wantURI:      "/a",
				wantHeaders:  []string{"Access-Control-Expose-Headers: *"},
			},
			{request: "GET /auth/v1/verify?token=1", wantUpstream: "gotrue", wantURI: "/verify?token=1"},
			{request: "GET /auth/v1/user", wantStatus: 401, wantBodyPrefix: `{"message": `},
			// Only the key of service_role has the scope for the metrics.
			{request: "GET /customer/v1/privileged/metrics", headers: []string{"apikey: anon-key"}, wantStatus: 403},
			{
				request:      "GET /customer/v1/privileged/metrics",
				headers:      []string{"Authorization: " + nodetest.BasicAuth("service_role", "service-key")},
				wantUpstream: "admin",
				wantURI:      "/privileged/metrics",
			},
		},
		"synapse": {
			toHTTPS,
			{
				request:      "PUT /_matrix/client/v3/rooms/%21a%3Ab/send/m/1",
				wantUpstream: "synapse",
				wantURI:      "/_matrix/client/v3/rooms/%21a%3Ab/send/m/1",
			},
			{request: "GET /_synapse/admin/v2/users", wantStatus: 404},
		},
	}
}

// Each configuration in deploy/examples loads without a warning, and routes as the application needs it.
func TestExamples(t *testing.T) {
	t.Parallel()
	cases := exampleCases()
	files, _ := filepath.Glob(harness.Path("deploy/examples/*.yaml"))
	if len(files) != len(cases) {
		t.Fatalf("there are %d examples, and cases for %d", len(files), len(cases))
	}

	for name, cases := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			text, err := os.ReadFile(harness.Path("deploy/examples/" + name + ".yaml"))
			if err != nil {
				t.Fatal(err)
			}
			checkExample(t, string(text), cases)
		})
	}
}

// The keys that most configurations use work together. The API key is "anon-key". The host is a.example, and a request
// with only a path goes to the TLS port.
func TestExampleWithEverydayKeys(t *testing.T) {
	t.Parallel()
	checkExample(t, `
server: {port: 443, http_port: 80, tls: {cert_file: a.pem, key_file: a.key}}
defaults: {preserve_host: true, compress: true, response_headers: {set: {X-Frame-Options: DENY}}}
api_keys: [{name: anon, hash: "sha256:${ANON_KEY_HASH}"}]
api_key_auth: {headers: [apikey], query: apikey}
routes:
  - {path: "/old/:id/*", redirect: "/new/:id/*"}
  - name: hooks
    path: ["/hooks/*", "/e/*"]
    upstream: "http://app"
    request_headers: {set: {X-Url: "{scheme}://{host}{uri}"}}
`, []exampleCase{
		{
			// The plain port redirects without checking the key, and keeps it.
			request:     "GET http://a.example/e/1?apikey=k",
			wantStatus:  308,
			wantHeaders: []string{"Location: https://a.example/e/1?apikey=k"},
		},
		{
			request:     "GET /old/7/a?b=c",
			wantStatus:  308,
			wantHeaders: []string{"Location: /new/7/a?b=c", "X-Frame-Options: DENY"},
		},
		{
			// The key reaches the upstream neither in the query nor through {uri}.
			request:      "GET /e/1?apikey=anon-key&a=b",
			wantUpstream: "app",
			wantURI:      "/e/1?a=b",
			wantReceived: []string{"X-Url: https://a.example/e/1?a=b", "Host: a.example"},
			wantAbsent:   "anon-key",
		},
		{
			request:      "POST /hooks/1",
			headers:      []string{"Accept-Encoding: gzip"},
			wantUpstream: "app",
			wantURI:      "/hooks/1",
			wantHeaders:  []string{"Content-Encoding: gzip", "X-Frame-Options: DENY"},
		},
		{request: "GET /other", wantStatus: 404, wantHeaders: []string{"X-Frame-Options: DENY"}},
	})
}

// checkExample checks that a configuration has no warnings, runs it with other addresses, and sends the requests.
func checkExample(t *testing.T, text string, cases []exampleCase) {
	t.Helper()
	example := startExample(t, text)
	for _, test := range cases {
		t.Run(testutil.CaseName(test.request), func(t *testing.T) {
			resp := example.send(t, test.request, test.headers)

			var forwarded forwardedRequest
			select {
			case forwarded = <-example.forwarded:
			default:
			}
			test.check(t, forwarded, resp)
		})
	}
}

// check compares what an upstream has received, if anything, and the response.
func (c exampleCase) check(t *testing.T, forwarded forwardedRequest, resp harness.Response) {
	t.Helper()
	if forwarded.upstream != c.wantUpstream || forwarded.uri != c.wantURI {
		t.Errorf("the upstream %q got %q, want %q to get %q",
			forwarded.upstream, forwarded.uri, c.wantUpstream, c.wantURI)
	}
	for _, want := range c.wantReceived {
		if !slices.Contains(forwarded.headers, want) {
			t.Errorf("the upstream got the headers %q, want %q among them", forwarded.headers, want)
		}
	}

	if c.wantStatus != 0 {
		resp.CheckStatus(t, c.request, c.wantStatus)
	}
	headers := headerLines(resp.Header)
	for _, want := range c.wantHeaders {
		if !slices.Contains(headers, want) {
			t.Errorf("the response has the headers %q, want %q among them", headers, want)
		}
	}
	if c.wantBody != "" && resp.Body != c.wantBody {
		t.Errorf("got the body %.80q, want %q", resp.Body, c.wantBody)
	}
	if !strings.HasPrefix(resp.Body, c.wantBodyPrefix) {
		t.Errorf("got the body %.80q, want it to begin with %q", resp.Body, c.wantBodyPrefix)
	}

	if all := fmt.Sprint(forwarded, headers, resp.Body); c.wantAbsent != "" && strings.Contains(all, c.wantAbsent) {
		t.Errorf("got %s, want no %q", all, c.wantAbsent)
	}
}

// forwardedRequest is a request as an upstream has received it.
type forwardedRequest struct {
	upstream string
	uri      string
	headers  []string // lines, including Host
}

// runningExample is a node with an example configuration.
type runningExample struct {
	mainURL   string
	plainURL  string // of server.http_port
	forwarded chan forwardedRequest
}

// startExample checks that a configuration has no warnings in production, and runs it with free ports, a certificate
// of its own, and an [exampleUpstream] for each host that it names.
func startExample(t *testing.T, text string) runningExample {
	t.Helper()
	replace := func(pattern, with string) { text = regexp.MustCompile(pattern).ReplaceAllString(text, with) }
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "a.example")
	certificate := fmt.Sprintf("cert_file: %q, key_file: %q", certFile, keyFile)
	replace(`cert_file: [^}]*`, certificate)
	text = strings.NewReplacer(
		"${ALLOWED_NETWORKS}", "127.0.0.0/8",
		"${ANON_KEY_HASH}", fmt.Sprintf("%x", sha256.Sum256([]byte("anon-key"))),
		"${SERVICE_KEY_HASH}", fmt.Sprintf("%x", sha256.Sum256([]byte("service-key"))),
	).Replace(text)

	inProduction := func(name string) (string, bool) { return "production", name == "GATEWAY_ENV" }
	cfg, err := config.LoadContents(file.Contents{Text: []byte(text)}, inProduction)
	if err != nil {
		t.Fatal(err)
	}
	if warnings := cfg.Warnings(); len(warnings) > 0 {
		t.Errorf("got the warnings %q", warnings)
	}

	example := runningExample{forwarded: make(chan forwardedRequest, 1)}
	urls := map[string]string{}
	text = regexp.MustCompile(`"http://[\w:]+`).ReplaceAllStringFunc(text, func(url string) string {
		name, _, _ := strings.Cut(strings.TrimPrefix(url, `"http://`), ":")
		if urls[name] == "" {
			upstream := harness.StartUpstream(t)
			upstream.Handle(exampleUpstream(name, example.forwarded))
			urls[name] = upstream.URL
		}
		return `"` + urls[name]
	})

	httpPort := testutil.Ports(t, 1)[0]
	replace(`acme: .*`, "{"+certificate+"}")
	replace(`http_port: \d+`, fmt.Sprint("http_port: ", httpPort))
	replace(`(?m)^  port: \d+`, "  port: 0\n  host: 127.0.0.1\n  drain_delay_ms: 0")
	replace(`\{port: \d+`, "{port: 0, host: 127.0.0.1, drain_delay_ms: 0")
	replace(`(?m)^    forward_auth:$`, "$0\n      timeout_ms: 60000") // the default is too short for a busy machine
	node := harness.Start(t, text+"admin: {port: 0}\n")

	example.plainURL = "http://" + testutil.Loopback(httpPort)
	example.mainURL = "http://" + node.Addr
	if cfg.Server.HTTPPort != 0 {
		example.mainURL = "https://" + node.Addr
	}
	return example
}

// send sends the request of an [exampleCase]. It follows no redirect.
func (e runningExample) send(t *testing.T, request string, headers []string) harness.Response {
	t.Helper()
	method, target, _ := strings.Cut(request, " ")
	url := e.mainURL + target
	if path, isPlain := strings.CutPrefix(target, "http://a.example"); isPlain {
		url = e.plainURL + path
	}

	req := testutil.Must(http.NewRequestWithContext(t.Context(), method, url, nil))
	req.Host = "a.example"
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		req.Header.Add(name, value)
	}

	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatalf("%s: %v", request, err)
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	return harness.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(body)}
}

// exampleUpstream reports each request. Its response has the cookie id=1 and enough text to be compressed. It redirects
// /moved to /new, and acts as an authorization service that signs the URI for /media-auth/.
func exampleUpstream(name string, forwarded chan<- forwardedRequest) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/media-auth/") {
			w.Header().Set("Authorization", "signed "+r.Header.Get("X-Forwarded-Uri"))
			return
		}

		headers := append(headerLines(r.Header), "Host: "+r.Host)
		forwarded <- forwardedRequest{upstream: name, uri: r.RequestURI, headers: headers}

		w.Header().Set("Set-Cookie", "id=1")
		if r.URL.Path == "/moved" {
			http.Redirect(w, r, "/new", http.StatusFound)
			return
		}
		fmt.Fprint(w, numberedLines(2000))
	}
}

// headerLines returns a line such as "Vary: Cookie, Origin" for each header.
func headerLines(headers http.Header) []string {
	var lines []string
	for name, values := range headers {
		lines = append(lines, name+": "+strings.Join(values, ", "))
	}
	slices.Sort(lines)
	return lines
}
