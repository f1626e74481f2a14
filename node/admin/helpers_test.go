package admin

import (
	"bufio"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/telemetry"
	"github.com/go-api-gateway-pro/gateway/tests/harness/pipes"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) {
	new(fasthttp.ResponseHeader).Header() // starts the goroutine that updates the Date header outside of any bubble
	os.Exit(m.Run())
}

const (
	adminToken = "a-token-for-the-test"
	otherToken = "another-token-for-the-test"
	noToken    = "" // the port needs no login, and is read-only
	ownOrigin  = "Origin: http://127.0.0.1:9901"
	formType   = "Content-Type: application/x-www-form-urlencoded"
	someClient = "10.0.2.9"  // private, because a port without a token rejects others
	ssoProxy   = "192.0.2.1" // see team
)

// hashOf returns the hash of a token as the configuration has it.
func hashOf(token string) secret.String {
	return secret.String(fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(token))))
}

// team has a token for each role, which is the name of the role. The administrator ann@example.com has no token:
// ssoProxy names her in the header X-Email.
func team() *config.AdminAccess {
	return &config.AdminAccess{
		UserHeader:     "X-Email",
		TrustedProxies: []string{ssoProxy},
		Tokens: []config.Account{
			{Name: "vera", Hash: hashOf("viewer"), Role: config.RoleViewer},
			{Name: "otto", Hash: hashOf("operator"), Role: config.RoleOperator},
			{Name: "ada", Hash: hashOf("admin"), Role: config.RoleAdmin},
			{Name: "ann@example.com", Role: config.RoleAdmin},
		},
	}
}

// onlyTheViewer is the team after a reload that has removed everybody else. Only the token "viewer" is still valid.
func onlyTheViewer() *config.AdminAccess { return &config.AdminAccess{Tokens: team().Tokens[:1]} }

// withTeam returns Options.Access for the team. Its tokens are "viewer" (vera), "operator" (otto) and "admin" (ada).
func withTeam() func() *config.AdminAccess {
	access := team()
	return func() *config.AdminAccess { return access }
}

// withToken returns Options.Access for one shared token.
func withToken(token string) func() *config.AdminAccess {
	access := &config.AdminAccess{Token: secret.String(token)}
	return func() *config.AdminAccess { return access }
}

// testPort is an admin port that tests reach by HTTP over in-memory connections. So a client can have any address, a
// client that does not read blocks the server at once, and a test can run in virtual time.
type testPort struct {
	t       *testing.T
	server  *Server
	network *pipes.Listener
	options Options
	clock   *testutil.Clock
	logs    testutil.Buffer
}

// start serves a port with one shared token, or with noToken, until the test ends. See startWith.
func start(t *testing.T, token string) *testPort {
	t.Helper()
	return startWith(t, Options{Access: withToken(token)})
}

// startWith serves a port until the test ends. It fills in the options that are missing. The node is called "me", and
// has the route /hello with a limit by address named "api". Unless Shared is set, it is a single node with a disk.
func startWith(t *testing.T, o Options) *testPort {
	t.Helper()

	p := &testPort{t: t, network: pipes.Listen(), clock: testutil.NewRunningClock()}
	o.Listener = p.network
	o.AllowedHosts = []string{"gateway.internal", "gateway.example"}
	o.Log = zerolog.New(&p.logs)
	o.Now = p.clock.Now
	if o.Shared == nil {
		disk := testutil.Must(state.Open(state.Options{Dir: t.TempDir()}))
		t.Cleanup(func() { _ = disk.Close() })
		o.Shared = replicated.NewGroup(replicated.Options{Now: o.Now, Disk: disk})
	}
	p.options = withDefaults(o)

	p.server = New(p.options)
	p.server.Serve()
	t.Cleanup(func() {
		if err := p.server.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})

	return p
}

// withDefaults fills in a node named "me" with the configuration of compileExample. It is alone unless Shared is set.
func withDefaults(o Options) Options {
	if o.Started == nil {
		started := make(chan struct{})
		close(started)
		o.Started = started
	}

	o.Refusals = func() []refusal.Refusal { return nil }

	if o.Access == nil {
		o.Access = withToken("")
	}
	if o.Cluster == nil {
		o.Cluster = func() status.View { return status.View{Self: "me"} }
	}
	if o.Page == nil {
		o.Page = func() status.View { return status.View{Self: "me"} }
	}
	o.MaxListedCallers = 100
	if o.RouteDetail == nil {
		o.RouteDetail = func(int, bool) (status.RouteDetail, bool) { return status.RouteDetail{}, false }
	}

	if o.Shared == nil {
		o.Shared = replicated.NewGroup(replicated.Options{Now: o.Now})
	}
	o.Keys = apikeys.New(o.Shared, nil)
	o.Audit = audit.New(o.Shared, "me", o.Log)
	o.Exceptions = exceptions.New(o.Shared)
	o.Revoked = revocation.New(o.Shared)
	o.Logouts = NewLogouts(o.Shared)

	snapshot := compileExample(o)
	o.Snapshot = func() *routes.Snapshot { return snapshot }

	return o
}

// compileExample returns a configuration with a JWT secret, one route, and a limit by address that is named "api".
func compileExample(o Options) *routes.Snapshot {
	const text = `
jwt: {secret: "a-secret-of-at-least-thirty-two-bytes"}
routes: [{path: /hello, respond: {body: hello}, rate_limit: {name: api, rps: 1}}]`
	cfg := testutil.Must(config.Parse([]byte(text), nil))

	registry := prometheus.NewRegistry()
	jwtKeys := keys.New(keys.Options{Registerer: registry})
	defer jwtKeys.Close()

	compiler := pipeline.New(pipeline.Options{
		Now:        o.Now,
		Registry:   registry,
		Requests:   telemetry.NewRequests(registry),
		Keys:       jwtKeys,
		APIKeys:    o.Keys,
		Exceptions: o.Exceptions,
	}, cfg)
	return testutil.Must(compiler.Compile(cfg))
}

// connect opens a connection from an IP address until the test ends.
func (p *testPort) connect(from string) net.Conn {
	conn, err := p.network.DialFrom(netip.AddrPortFrom(netip.MustParseAddr(from), 4711))
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { _ = conn.Close() })

	return conn
}

// format returns the bytes of a request such as "GET /keys". Headers are "Name: value".
func format(request, body string, headers ...string) string {
	lines := strings.Join(append([]string{request + " HTTP/1.1"}, headers...), "\r\n")
	if !strings.Contains(lines, "\nHost:") {
		lines += "\r\nHost: 127.0.0.1:9901"
	}
	if body != "" && !strings.Contains(lines, "\nTransfer-Encoding:") {
		lines += fmt.Sprint("\r\nContent-Length: ", len(body))
	}

	return lines + "\r\n\r\n" + body
}

// begin sends a request on a new connection, and does not read the response.
func (p *testPort) begin(from, request, body string, headers ...string) net.Conn {
	conn := p.connect(from)
	go func() { _, _ = io.WriteString(conn, format(request, body, headers...)) }() // the response may come first

	return conn
}

// receiveHeader reads the response to a request up to its body.
func (p *testPort) receiveHeader(conn net.Conn, request string) *http.Response {
	method, _, _ := strings.Cut(request, " ")
	resp, err := http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: method})
	if err != nil {
		p.t.Errorf("%s: %v", request, err)
		return &http.Response{Body: http.NoBody}
	}

	return resp
}

// response has been read completely.
type response struct {
	Code    int
	Header  http.Header
	Cookies []*http.Cookie
	Body    string
}

// receive reads the response to a request, and closes the connection.
func (p *testPort) receive(conn net.Conn, request string) response {
	defer conn.Close()

	resp := p.receiveHeader(conn, request)
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		p.t.Errorf("%s: %v", request, err)
	}

	return response{Code: resp.StatusCode, Header: resp.Header, Cookies: resp.Cookies(), Body: string(body)}
}

// sendFrom sends a request such as "GET /keys" from an IP address, and returns the response. Headers are "Name: value".
func (p *testPort) sendFrom(from, request, body string, headers ...string) response {
	return p.receive(p.begin(from, request, body, headers...), request)
}

// send is sendFrom for someClient.
func (p *testPort) send(request, body string, headers ...string) response {
	return p.sendFrom(someClient, request, body, headers...)
}

// logIn returns the Cookie header of a new session.
func (p *testPort) logIn(token string) string {
	p.t.Helper()

	resp := p.send("POST /login", "token="+token, ownOrigin, formType)
	if resp.Code != http.StatusSeeOther || len(resp.Cookies) != 1 {
		p.t.Fatalf("the login answers %d with the cookies %v", resp.Code, resp.Cookies)
	}

	return "Cookie: " + sessionCookie + "=" + resp.Cookies[0].Value
}

// bearer returns the Authorization header for a token.
func bearer(token string) string { return "Authorization: Bearer " + token }
