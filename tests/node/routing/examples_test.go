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

// exampleCase is a request for the host a.example, and its expected result.
type exampleCase struct {
	request string // the method, and a path for the main port or a URL for the plain one
	headers string // lines such as "Accept: text/html"
	// want has lines that the description of the result must have. "name URI" is the upstream and what it receives.
	// "> " begins a header that it receives, "< " the status, a header or the body of the response, and "!" a text that
	// must not be there.
	want string
}

func exampleCases() map[string][]exampleCase {
	toHTTPS := exampleCase{"POST http://a.example/a?b=c", "", "< 308\n< Location: https://a.example/a?b=c"}
	const hsts = "< Strict-Transport-Security: max-age=31536000; includeSubDomains"
	return map[string][]exampleCase{
		"appflowy": {
			{"GET /console/users", "X-Scheme: forged", "console /console/users\n> X-Scheme: https\n!forged"},
			{"GET http://a.example/console/", "", "console /console/\n> X-Scheme: http"},
			{"POST /gotrue/token?grant_type=password", "", "gotrue /token?grant_type=password\n> Host: a.example"},
			{"GET /ws/v1", "", "cloud /ws/v1"},
			{"PUT /minio-api/b/a%20b?X-Amz-Signature=1", "", "minio /b/a%20b?X-Amz-Signature=1\n> Host: minio:9000"},
		},
		"bitwarden": {
			toHTTPS,
			{"GET /api/sync", "", "api /sync\n> X-Forwarded-Prefix: /api"},
			{"POST /identity/connect/token", "", "identity /identity/connect/token\n> Host: a.example"},
		},
		"budibase": {
			{"GET /builder/app/7/data?a=b", "", "< 301\n< Location: /builder/workspace/7/data?a=b"},
			{"GET /app_dev_1/page", "Accept-Encoding: gzip", "apps /app_dev_1/page\n< Content-Encoding: gzip"},
			{"GET /api/global/self", "", "worker /api/global/self\n< X-Ratelimit-Limit: 40"},
			{"POST /api/webhooks/1", "", "apps /api/webhooks/1\n< X-Ratelimit-Limit: 10"},
			{"GET /files/signed/a?s=1", "", "minio /a?s=1\n> Host: minio-service"},
			{"GET /API/x", "Accept: text/html", "< 400\n< <!doctype html>*\n< X-Frame-Options: SAMEORIGIN"},
		},
		"chatwoot": {
			toHTTPS,
			{"GET /api/v1", "api_access_token: t", "chatwoot /api/v1\n> Api_access_token: t\n> X-Forwarded-Proto: https\n" + hsts},
		},
		"harbor": {
			toHTTPS,
			{"GET /", "", "portal /\n< Set-Cookie: id=1; HttpOnly; Secure\n< X-Frame-Options: DENY"},
			{"POST /c/login", "", "core /c/login\n< Set-Cookie: id=1; Secure"},
			{"PUT /v2/a/blobs/uploads/1", "Authorization: Bearer t", "core /v2/a/blobs/uploads/1\n> Authorization: Bearer t"},
			{"POST /service/notifications/jobs", "", "< 404\n" + hsts},
			{"GET /v1/_ping", "", "< 404"},
		},
		"huly": {
			{"GET /eyJhbGci.e30.c2ln?sessionId=1", "", "transactor /eyJhbGci.e30.c2ln?sessionId=1"},
			{"GET /eyes", "", "front /eyes"},
			{"POST /_accounts", "", "account /"},
		},
		"internal-service": {toHTTPS, {"GET /a", "", "service /a\n> X-Real-Ip: 127.0.0.1"}},
		"lasuite-docs": {
			toHTTPS,
			{"GET /collaboration/ws/?room=1", "", "collaboration /collaboration/ws/?room=1"},
			{"GET /docs/1/", "", "frontend /docs/1/"},
			{"GET /api/v1.0/users/", "Authorization: Bearer t", "backend /api/v1.0/users/\n> Authorization: Bearer t"},
			{"GET /media/1/a.png", "", "minio /docs-media/1/a.png\n> Authorization: signed /media/1/a.png\n> Host: minio:9000"},
		},
		"lemmy": {
			{"GET /c/go", "Accept: text/html", "ui /c/go"},
			{"GET /c/go", "Accept: application/activity+json, application/ld+json", "lemmy /c/go"},
			{"GET /c/go", `Accept: application/ld+json; profile="https://www.w3.org/ns/activitystreams"`, "lemmy /c/go"},
			{"POST /inbox", "", "lemmy /inbox"},
			{"GET /c/go/?page=2", "", "< 308\n< Location: /c/go?page=2"},
			{"DELETE /pictrs/image/1", "", "lemmy /pictrs/image/1"},
		},
		"revolt": {
			toHTTPS,
			{"GET /autumn/moved", "", "autumn /moved\n< Location: /autumn/new"},
			{"GET /moved", "", "web /moved\n< Location: /new"},
		},
		"rybbit": {
			{"GET /api/script.js", "Accept-Encoding: gzip, zstd", "backend /api/script.js\n< Content-Encoding: zstd"},
			{"GET /", "Accept-Encoding: identity", "client /\n!Content-Encoding"},
		},
		"supabase": {
			{"GET /rest/v1/a", "apikey: anon-key\nAuthorization: Bearer a.b.c", "postgrest /a\n> Apikey: anon-key\n> Authorization: Bearer a.b.c"},
			{"GET http://a.example/rest/v1/a?apikey=anon-key&id=eq.1", "", "postgrest /a?id=eq.1"},
			{"POST /graphql/v1?apikey=anon-key", "", "postgrest /rpc/graphql\n> Content-Profile: graphql_public"},
			{
				"OPTIONS /rest/v1/a", "Origin: https://app.example\nAccess-Control-Request-Method: PATCH",
				"< 204\n< Access-Control-Allow-Origin: *\n< Access-Control-Allow-Headers: Authorization, *",
			},
			{"GET /rest/v1/a", "Origin: https://app.example\napikey: anon-key", "postgrest /a\n< Access-Control-Expose-Headers: *"},
			{"GET /auth/v1/verify?token=1", "", "gotrue /verify?token=1"},
			{"GET /auth/v1/user", "", "< 401\n< {\"message\": *"},
			{"GET /customer/v1/privileged/metrics", "apikey: anon-key", "< 403"},
			{"GET /customer/v1/privileged/metrics", "Authorization: " + nodetest.BasicAuth("service_role", "service-key"), "admin /privileged/metrics"},
		},
		"synapse": {
			toHTTPS,
			{"PUT /_matrix/client/v3/rooms/%21a%3Ab/send/m/1", "", "synapse /_matrix/client/v3/rooms/%21a%3Ab/send/m/1"},
			{"GET /_synapse/admin/v2/users", "", "< 404"},
		},
	}
}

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

func TestExampleWithEverydayKeys(t *testing.T) {
	t.Parallel()
	checkExample(t, `
server: {port: 443, http_port: 80, tls: {cert_file: a.pem, key_file: a.key}}
defaults: {preserve_host: true, compress: true, response_headers: {set: {X-Frame-Options: DENY}}}
api_keys: [{name: anon, hash: "sha256:${ANON_KEY_HASH}"}]
api_key_auth: {headers: [apikey], query: apikey}
routes:
  - {path: "/old/:id/*", redirect: "/new/:id/*"}
  - {name: hooks, path: ["/hooks/*", "/e/*"], upstream: "http://app", request_headers: {set: {X-Url: "{scheme}://{host}{uri}"}}}
`, []exampleCase{
		{"GET http://a.example/e/1?apikey=k", "", "< 308\n< Location: https://a.example/e/1?apikey=k"},
		{"GET /old/7/a?b=c", "", "< 308\n< Location: /new/7/a?b=c\n< X-Frame-Options: DENY"},
		{"GET /e/1?apikey=anon-key&a=b", "", "app /e/1?a=b\n> X-Url: https://a.example/e/1?a=b\n> Host: a.example\n!anon-key"},
		{"POST /hooks/1", "Accept-Encoding: gzip", "app /hooks/1\n< Content-Encoding: gzip\n< X-Frame-Options: DENY"},
		{"GET /other", "", "< 404\n< X-Frame-Options: DENY"},
	})
}

// checkExample checks that a configuration has no warnings, runs it with other addresses, and sends the requests.
func checkExample(t *testing.T, text string, cases []exampleCase) {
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
	cfg, err := config.LoadContents(file.Contents{Text: []byte(text)}, func(name string) (string, bool) { return "production", name == "GATEWAY_ENV" })
	if err != nil {
		t.Fatal(err)
	}
	if warnings := cfg.Warnings(); len(warnings) > 0 {
		t.Errorf("got the warnings %q", warnings)
	}

	requests := make(chan string, 1) // what an upstream has received
	urls := map[string]string{}
	text = regexp.MustCompile(`"http://[\w:]+`).ReplaceAllStringFunc(text, func(url string) string {
		name, _, _ := strings.Cut(strings.TrimPrefix(url, `"http://`), ":")
		if urls[name] == "" {
			upstream := harness.StartUpstream(t)
			upstream.Handle(exampleUpstream(name, requests))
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
	n := harness.Start(t, text+"admin: {port: 0}\n")
	mainURL := "http://" + n.Addr
	if cfg.Server.HTTPPort != 0 {
		mainURL = "https://" + n.Addr
	}

	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	for _, c := range cases {
		t.Run(testutil.CaseName(c.request), func(t *testing.T) {
			method, target, _ := strings.Cut(c.request, " ")
			url := mainURL + target
			if path, isPlain := strings.CutPrefix(target, "http://a.example"); isPlain {
				url = "http://" + testutil.Loopback(httpPort) + path
			}
			req, err := http.NewRequestWithContext(t.Context(), method, url, nil)
			if err != nil {
				t.Fatal(err)
			}
			req.Host = "a.example"
			for line := range strings.Lines(c.headers) {
				name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
				req.Header.Add(name, value)
			}
			resp, err := transport.RoundTrip(req)
			if err != nil {
				t.Fatalf("%s: %v", c.request, err)
			}
			body, _ := io.ReadAll(resp.Body)
			_ = resp.Body.Close()
			got := fmt.Sprintf("< %d\n%s< %.80s\n", resp.StatusCode, headerLines("< ", resp.Header), body)
			select {
			case request := <-requests:
				got = request + got
				if strings.HasPrefix(c.want, "< ") {
					t.Errorf("%s has reached an upstream:\n%s", c.request, got)
				}
			default:
			}
			for want := range strings.SplitSeq(c.want, "\n") {
				if !hasLine(got, want) {
					t.Errorf("%s with %q: want %q, got\n%s", c.request, c.headers, want, got)
				}
			}
		})
	}
}

// hasLine reports whether a text fulfils a line of [exampleCase.want]. A * at its end stands for any text.
func hasLine(text, want string) bool {
	if absent, isNegated := strings.CutPrefix(want, "!"); isNegated {
		return !strings.Contains(text, absent)
	}
	return strings.Contains("\n"+text, "\n"+strings.TrimSuffix(want+"\n", "*\n"))
}

// exampleUpstream reports each request. Its response has a cookie and enough text to be compressed.
func exampleUpstream(name string, requests chan<- string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/media-auth/") {
			w.Header().Set("Authorization", "signed "+r.Header.Get("X-Forwarded-Uri"))
			return
		}
		requests <- fmt.Sprintf("%s %s\n> Host: %s\n%s", name, r.RequestURI, r.Host, headerLines("> ", r.Header))
		w.Header().Set("Set-Cookie", "id=1")
		if r.URL.Path == "/moved" {
			http.Redirect(w, r, "/new", http.StatusFound)
			return
		}
		fmt.Fprint(w, numberedLines(2000))
	}
}

func headerLines(prefix string, h http.Header) string {
	var lines []string
	for name, values := range h {
		lines = append(lines, prefix+name+": "+strings.Join(values, ", ")+"\n")
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}
