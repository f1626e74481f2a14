package integration

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	noBody   = 0 // bytes
	mebibyte = 1 << 20

	// These are the credentials in the examples. The consumer acme has two keys.
	acmeKey       = "X-API-Key: example-key-of-acme"
	secondAcmeKey = "X-API-Key: second-key-of-acme"
	guestKey      = "X-API-Key: example-key-of-guest"
	session       = "Cookie: session=ann"
)

// The example of docs/migrate/kong.md behaves as the page says. It has a public catalog with CORS and retries, and
// orders that need a key of the right group, with a limit of five requests a minute and bodies up to 1 MiB.
func TestMigrationFromKong(t *testing.T) {
	t.Parallel()
	example := newMigrationExample(t)
	example.startGateway(documentedExample(t, "migrate/kong.md", "After", "yaml"))

	// fail=1 makes the upstream fail once. A reset connection is retried, and a 503 is not.
	example.get("/catalog/a?fail=1&reset=1").reaches("catalog", "/catalog/a?fail=1&reset=1")
	example.get("/catalog/b?fail=1").hasStatus(503)

	// The catalog allows the shop's origin, and the gateway answers the preflight itself.
	example.get("/catalog", "Origin: https://shop.example.com").
		reaches("catalog", "/catalog").
		clientGets("Access-Control-Allow-Origin", "https://shop.example.com")
	preflight := []string{"Origin: https://shop.example.com", "Access-Control-Request-Method: GET"}
	example.send("OPTIONS", "/catalog", noBody, preflight...).hasStatus(204)

	// A client cannot forge the header that the gateway sets. This route does not remove Kong's other headers.
	example.get("/catalog", "X-Consumer-Username: acme", "X-Consumer-ID: 1").
		upstreamGets("X-Consumer-Username", "").
		upstreamGets("X-Consumer-ID", "1")

	example.get("/catalogue").hasStatus(404)                // /catalog/* matches whole segments
	example.send("POST", "/catalog", noBody).hasStatus(405) // the route allows only GET
	example.get("/catalog/../orders").hasStatus(400)        // dot segments are refused
	example.get("/metrics").hasStatus(404)                  // the example moves it to the admin port

	// Orders need a key, and the gateway does not look for it where Kong does. These refusals use no tokens.
	example.get("/orders/7").hasStatus(401)
	example.get("/orders/7", "apikey: example-key-of-acme").hasStatus(401)
	example.get("/orders/7?apikey=example-key-of-acme").hasStatus(401)
	example.get("/orders/7", guestKey).hasStatus(403) // a valid key without the scope "partners"
	example.send("POST", "/orders", mebibyte+1, acmeKey).hasStatus(413)

	// Both keys of the consumer share five requests. The route replaces /orders by /v1, and removes the key and the
	// forged headers. Of the three headers for the remaining requests, the last two are Kong's.
	example.get("/orders/7", acmeKey, "X-Consumer-Username: root", "X-Consumer-Groups: admins").
		reaches("orders", "/v1/7").
		upstreamGets("X-Consumer-Username", "acme").
		upstreamGets("X-Consumer-Groups", "").
		upstreamGets("X-API-Key", "").
		clientGets("X-RateLimit-Remaining", "4").
		clientGets("X-RateLimit-Remaining-Minute", "").
		clientGets("RateLimit-Remaining", "")
	example.get("/orders/7", "Authorization: Bearer example-key-of-acme").reaches("orders", "/v1/7")
	example.send("POST", "/orders/7", mebibyte, acmeKey).reaches("orders", "/v1/7")
	example.get("/orders", secondAcmeKey).reaches("orders", "/v1/")
	example.get("/orders/", secondAcmeKey).reaches("orders", "/v1/")
	example.get("/orders/7", secondAcmeKey).hasStatus(429).clientGets("Retry-After", "12") // 60 s / 5

	example.clock.Advance(12 * time.Second) // refills one token
	example.get("/orders/7", acmeKey).hasStatus(200)
	example.get("/orders/7", acmeKey).hasStatus(429)
}

// The commands of the page convert the keys of Kong, and its setting lets clients keep the header of Kong.
func TestMigrationOfAPIKeys(t *testing.T) {
	t.Parallel()
	harness.Require(t, "API keys of Kong", "sh", "sha256sum")
	example := newMigrationExample(t)
	dir := t.TempDir()

	// The commands convert keys.txt to keys.yaml, even if an editor has omitted the last line break.
	keys := documentedExample(t, "migrate/kong.md", "API keys", "text")
	writeFile(t, filepath.Join(dir, "keys.txt"), strings.TrimSpace(keys))
	commands := harness.CommandBlocks(t, "../../docs/migrate/kong.md", "API keys")
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", strings.Join(commands, ""))
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("cannot convert the keys: %v\n%s", err, out)
	}

	// The main example runs with that file instead of its own keys, and with the setting for Kong's header.
	after := documentedExample(t, "migrate/kong.md", "After", "yaml")
	withFile := regexp.MustCompile(`(?m)^api_keys:\n( .*\n)+`).ReplaceAllString(after, "api_keys_file: keys.yaml\n")
	if withFile == after {
		t.Fatal("the example has no section api_keys")
	}
	setting := documentedExample(t, "migrate/kong.md", "API keys", "yaml")
	configFile := filepath.Join(dir, "config.yaml")
	writeFile(t, configFile, example.localGateway(withFile+setting))
	example.addr = harness.StartFile(t, configFile).Addr

	// Now Kong's header and query parameter "apikey" work, beside X-API-Key. The route replaces /orders by /v1.
	example.get("/orders/7", "apikey: example-key-of-acme").
		reaches("orders", "/v1/7").
		upstreamGets("X-Consumer-Username", "acme").
		upstreamGets("apikey", "")
	example.get("/orders/7", secondAcmeKey).upstreamGets("X-Consumer-Username", "acme")
	example.get("/orders/7", guestKey).hasStatus(403) // a valid key without the scope "partners"
	example.get("/orders/7?apikey=example-key-of-acme").reaches("orders", "/v1/7")
	example.get("/orders/7", "apikey: unknown").hasStatus(401)
}

// The example of docs/migrate/traefik.md behaves as the page says. It has a shop, and an API with a login service, two
// servers with the weights 3 and 1, and a limit of one request a second with a burst of 10.
func TestMigrationFromTraefik(t *testing.T) {
	t.Parallel()
	example := newMigrationExample(t)
	example.startGateway(documentedExample(t, "migrate/traefik.md", "After", "yaml"))

	// The shop's route keeps the Host, removes X-Debug and adds X-Frame-Options. Only the login service may set X-User.
	example.get("/basket", "X-Debug: 1", "X-User: root").
		reaches("shop", "/basket").
		upstreamGets("Host", "shop.example.com").
		upstreamGets("X-Debug", "").
		upstreamGets("X-User", "").
		clientGets("X-Frame-Options", "DENY")
	example.send("POST", "/upload", 4*mebibyte+1).reaches("shop", "/upload") // above the gateway's default limit
	example.get("/apiary").reaches("shop", "/apiary")                        // /api/* matches whole segments
	example.get("/internal/users").hasStatus(403)                            // only for 10.0.0.0/8

	// Paths that an upstream could read as another one are refused. Other hosts get nothing, not even the metrics.
	example.get("//internal/users").hasStatus(400)
	example.get("/a/../basket").hasStatus(400)
	example.get("/basket", "Host: other.example.com").hasStatus(404)
	example.get("/metrics", "Host: other.example.com").hasStatus(404)

	// The API gets the user from the login service, and the path without its prefix. The login service gets the whole
	// path, but not arbitrary headers of the client, such as X-Tenant.
	example.checkShares("/api/users", map[string]int{"api-1": 3, "api-2": 1}, session)
	example.get("/api/users", session, "X-User: root", "X-Tenant: acme").
		reaches("api", "/users").
		upstreamGets("X-User", "ann").
		upstreamGets("X-Forwarded-Prefix", "/api")
	got := *example.loginHeader.Load()
	if got.Get("X-Forwarded-Uri") != "/api/users" || got.Get("X-Tenant") != "" {
		t.Errorf("the login service received %v, want the path with its prefix, and no X-Tenant", got)
	}

	// A 503 is not retried.
	example.get("/api/a?status=503", session).hasStatus(503)
	attempts := example.upstreams["api-1"].CountPath("/a") + example.upstreams["api-2"].CountPath("/a")
	if attempts != 1 {
		t.Errorf("a request with status 503 was sent %d times, want once", attempts)
	}

	// A failed connection is retried on the other server. So far, 4 + 1 + 1 requests have used the burst.
	example.upstreams["api-1"].Stop()
	for range 4 { // the rest of the burst
		example.get("/api/users", session).reaches("api-2", "/users")
	}
	example.get("/api/limited", session).hasStatus(429)
	if got := example.upstreams["login"].Count(); got != 11 {
		t.Errorf("the login service received %d requests, want the burst of 10 and the one above the limit", got)
	}

	example.clock.Advance(2 * time.Second)   // refills two tokens
	example.get("/api/users").hasStatus(401) // no session
	example.get("/api/users", session).hasStatus(200)
}

// nginx and the gateway give the same results with the examples of docs/migrate/nginx.md, except where the page says
// so. Each subtest sends the nine requests for which they differ, and then those of [checkSameAsNginx].
func TestMigrationFromNginx(t *testing.T) {
	t.Parallel()
	t.Run("nginx", func(t *testing.T) {
		t.Parallel()
		harness.Require(t, "migration from nginx", "nginx")
		example := newMigrationExample(t)
		example.startNginx(documentedExample(t, "migrate/nginx.md", "Before", "nginx"))

		// nginx redirects to add a missing slash, normalizes paths, and matches them case-sensitively. Its only server
		// serves every host. It drops headers with underscores, and forwards a forged X-User.
		example.get("/api/orders").hasStatus(301)
		example.get("/internal").hasStatus(301)
		example.get("//internal/users").hasStatus(403)
		example.get("/INTERNAL/users").reaches("shop", "/INTERNAL/users")
		example.get("/login/").reaches("shop", "/login/")
		example.get("/a/../basket").hasStatus(200)
		example.get("/basket", "Host: other.example.com").hasStatus(200)
		example.get("/basket", "X_Debug: 1", "X-User: root").upstreamGets("X_Debug", "").upstreamGets("X-User", "root")
		example.get("/account/me", "Cookie: session=expired").hasStatus(500) // the login service redirects

		checkSameAsNginx(example)
	})

	t.Run("gateway", func(t *testing.T) {
		t.Parallel()
		example := newMigrationExample(t)
		example.startGateway(documentedExample(t, "migrate/nginx.md", "After", "yaml"))

		// A 400 is for a path that an upstream could read as another one, such as that of a protected route.
		example.get("/api/orders").reaches("orders", "/v2")
		example.get("/internal").hasStatus(403) // only for 10.0.0.0/8
		example.get("//internal/users").hasStatus(400)
		example.get("/INTERNAL/users").hasStatus(400)
		example.get("/login/").hasStatus(400)
		example.get("/a/../basket").hasStatus(400)
		example.get("/basket", "Host: other.example.com").hasStatus(404)
		example.get("/basket", "X_Debug: 1", "X-User: root").upstreamGets("X_Debug", "1").upstreamGets("X-User", "")
		example.get("/account/me", "Cookie: session=expired").
			hasStatus(302).
			clientGets("Location", "https://login.example.com/")

		checkSameAsNginx(example)
	})
}

// checkSameAsNginx sends the requests that nginx and the gateway must treat alike.
func checkSameAsNginx(example *migrationExample) {
	example.get("/basket?a=1", "X-Forwarded-For: 10.0.0.1").
		reaches("shop", "/basket?a=1").
		clientGets("X-Frame-Options", "DENY").
		upstreamGets("Host", "shop.example.com").
		upstreamGets("X-Forwarded-For", "127.0.0.1")
	example.get("/metrics").reaches("shop", "/metrics")
	example.get("/jobs").
		hasStatus(301).
		clientGets("Location", "https://jobs.example.com/").
		clientGets("X-Frame-Options", "DENY")
	example.get("/internal/users", "X-Forwarded-For: 10.0.0.1").hasStatus(403).clientGets("X-Frame-Options", "DENY")
	example.get("/account/me").hasStatus(401)
	example.get("/account/me", session, "X-User: root").
		reaches("shop", "/account/me").
		upstreamGets("X-User", "ann").
		upstreamGets("Host", "shop.example.com")

	// The login has a burst of five.
	for range 5 {
		example.send("POST", "/login", 10).reaches("shop", "/login")
	}
	example.send("POST", "/login", 10).hasStatus(429)

	// Bodies may have 1 MiB, and 2 MiB for orders.
	example.send("POST", "/upload", mebibyte).reaches("shop", "/upload")
	example.send("POST", "/upload", mebibyte+1).hasStatus(413)
	example.send("POST", "/api/orders/", 2*mebibyte).reaches("orders", "/v2/")
	example.send("POST", "/api/orders/", 2*mebibyte+1).hasStatus(413)

	// Orders go to two servers with the weights 3 and 1, and to the backup only when both are down.
	example.get("/api/orders/7?a=1").reaches("orders", "/v2/7?a=1")
	example.checkShares("/api/orders/7", map[string]int{"orders-1": 3, "orders-2": 1})
	example.upstreams["orders-1"].Stop()
	example.checkShares("/api/orders/7", map[string]int{"orders-2": 4})
	example.upstreams["orders-2"].Stop()
	example.get("/api/orders/7").reaches("orders-3", "/v2/7")
}

// The example of docs/migrate/ingress-nginx.md behaves as the annotations that it replaces: it strips /orders, accepts
// bodies up to 2 MiB, and has a burst of 11 requests.
func TestMigrationFromIngressNginx(t *testing.T) {
	t.Parallel()
	example := newMigrationExample(t)
	example.startGateway("server:\n  port: 8080\n" + documentedExample(t, "migrate/ingress-nginx.md", "After", "yaml"))

	example.get("/ordersX").hasStatus(404) // /orders/* matches whole segments
	example.send("POST", "/orders", 2*mebibyte+1).hasStatus(413)
	example.get("/orders").reaches("orders", "/").upstreamGets("Host", "shop.example.com")
	example.get("/orders/").reaches("orders", "/")

	for range 11 - 2 { // two requests have reached the upstream so far
		example.get("/orders/7").reaches("orders", "/7")
	}
	example.get("/orders/7").hasStatus(429)
}

// migrationExample is a proxy that runs an example of docs/migrate, with an upstream for each host name in it.
type migrationExample struct {
	t           *testing.T
	addr        string
	upstreams   map[string]*harness.Upstream
	loginHeader atomic.Pointer[http.Header] // of the last request to the login service
	clock       *testutil.Clock             // of the gateway; it stands still, so limits are exact on a busy machine
}

func newMigrationExample(t *testing.T) *migrationExample {
	return &migrationExample{t: t, upstreams: map[string]*harness.Upstream{}}
}

// withUpstreams replaces each NAME:8080 by the address of an echo service with this name.
func (e *migrationExample) withUpstreams(config string) string {
	return regexp.MustCompile(`[\w.-]+:8080`).ReplaceAllStringFunc(config, func(host string) string {
		name := strings.TrimSuffix(host, ":8080")
		if e.upstreams[name] == nil {
			handler := echoserver.New(name).ServeHTTP
			if name == "login" {
				handler = e.serveLogin
			}
			e.upstreams[name] = harness.StartUpstream(e.t)
			e.upstreams[name].Handle(handler)
		}
		return e.upstreams[name].Addr
	})
}

// serveLogin is the login service. It accepts ann's session, redirects an expired one, and rejects all others.
func (e *migrationExample) serveLogin(w http.ResponseWriter, r *http.Request) {
	e.loginHeader.Store(new(r.Header.Clone()))
	switch r.Header.Get("Cookie") {
	case "session=ann":
		w.Header().Set("X-User", "ann")
	case "session=expired":
		http.Redirect(w, r, "https://login.example.com/", http.StatusFound)
	default:
		w.WriteHeader(http.StatusUnauthorized)
	}
}

// localGateway returns a configuration that listens on free ports of 127.0.0.1. Its login service may be slow.
func (e *migrationExample) localGateway(config string) string {
	port := regexp.MustCompile(`(?m)^  port: \d+$`)
	config = port.ReplaceAllString(config, "  host: 127.0.0.1\n  port: 0\n  drain_delay_ms: 0")
	config = strings.ReplaceAll(config, "forward_auth: {", "forward_auth: {timeout_ms: 60000, ")
	return e.withUpstreams(config) + "admin: {port: 0}\n"
}

// startGateway runs an example in a gateway whose clock stands still.
func (e *migrationExample) startGateway(config string) {
	e.clock = testutil.NewClock(time.Now())
	e.addr = harness.StartWithClock(e.t, e.localGateway(config), e.clock.Now).Addr
}

// startNginx runs an example in nginx.
func (e *migrationExample) startNginx(config string) {
	config = e.withUpstreams(config)
	e.addr = testutil.Loopback(testutil.Ports(e.t, 1)[0])
	config = strings.ReplaceAll(config, "listen 80;", "listen "+e.addr+";")
	startProxy(e.t, e.addr, nginxConfig(config), "nginx", nginxArgs()...)
}

// get sends a GET request. Headers are written as in the request: "Name: value".
func (e *migrationExample) get(path string, headers ...string) exchange {
	e.t.Helper()
	return e.send("GET", path, noBody, headers...)
}

// send sends a request without normalizing its path. The host is shop.example.com, unless the first header is another
// one.
func (e *migrationExample) send(method, path string, bodyBytes int, headers ...string) exchange {
	e.t.Helper()
	if len(headers) == 0 || !strings.HasPrefix(headers[0], "Host:") {
		headers = append([]string{"Host: shop.example.com"}, headers...)
	}

	head := fmt.Sprintf("%s %s HTTP/1.1\r\n%s\r\nContent-Length: %d\r\n\r\n",
		method, path, strings.Join(headers, "\r\n"), bodyBytes)
	resp := harness.RequestRaw(e.t, e.addr, head+strings.Repeat("x", bodyBytes))
	return exchange{t: e.t, request: method + " " + path, resp: resp}
}

// checkShares sends four requests, and compares how many each upstream has got.
func (e *migrationExample) checkShares(path string, want map[string]int, headers ...string) {
	e.t.Helper()
	got := map[string]int{}
	for range 4 {
		got[e.get(path, headers...).answer().Name]++
	}
	if !maps.Equal(got, want) {
		e.t.Errorf("requests for %s went to %v, want %v", path, got, want)
	}
}

// exchange is a request and its response. Its checks can be chained.
type exchange struct {
	t       *testing.T
	request string
	resp    harness.Response
}

// hasStatus checks the status of the response.
func (x exchange) hasStatus(want int) exchange {
	x.t.Helper()
	if x.resp.Status != want {
		x.t.Errorf("%s: got status %d and %.200q, want %d", x.request, x.resp.Status, x.resp.Body, want)
	}
	return x
}

// answer returns what the upstream has received.
func (x exchange) answer() (answer echoserver.Answer) {
	x.t.Helper()
	x.hasStatus(http.StatusOK).resp.JSON(x.t, &answer)
	return answer
}

// reaches checks the beginning of the upstream's name, and the URI that it has received.
func (x exchange) reaches(upstream, uri string) exchange {
	x.t.Helper()
	if got := x.answer(); !strings.HasPrefix(got.Name, upstream) || got.URI != uri {
		x.t.Errorf("%s: %q received %q, want %s to receive %s", x.request, got.Name, got.URI, upstream, uri)
	}
	return x
}

// upstreamGets checks a header that the upstream has received. An empty value means that it must be absent.
func (x exchange) upstreamGets(header, want string) exchange {
	x.t.Helper()
	answer := x.answer()
	got := strings.Join(http.Header(answer.Headers).Values(header), ", ")
	if header == "Host" {
		got = answer.Host
	}
	if got != want {
		x.t.Errorf("%s: the upstream received %s: %q, want %s", x.request, header, got, cmp.Or(want, "none"))
	}
	return x
}

// clientGets checks a header of the response. An empty value means that it must be absent.
func (x exchange) clientGets(header, want string) exchange {
	x.t.Helper()
	if got := strings.Join(x.resp.Header.Values(header), ", "); got != want {
		x.t.Errorf("%s: the client received %s: %q, want %s", x.request, header, got, cmp.Or(want, "none"))
	}
	return x
}
