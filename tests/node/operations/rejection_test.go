package operations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// planted is part of every secret in this file, and of nothing else.
const planted = "PLANTED"

const (
	toUpstream = `upstream: "${UPSTREAM}", `
	toHTTP2    = `upstream: "${HTTP2_UPSTREAM}", `
	needsLogin = toUpstream + `auth_required: true, `
	jwtSection = "jwt: {secret: " + harness.Secret + ", "
	hidden     = `hidden:[0-9a-f]{1,8}`
)

// refusalCase provokes one refusal on a node of its own.
type refusalCase struct {
	name     string
	problem  *problem.Problem // nil: the response is not a problem document
	server   string           // keys of the section server
	sections string           // further sections
	route    string           // keys of routes[1], which has the path /x
	provoke  func(*refusalTest)
	want     string // part of the field error
	limit    string // regular expression for limit_name and limit_key with a space between them; empty: no limit has refused
}

// refusalTest is the node of a case.
type refusalTest struct {
	*testing.T

	n        *harness.Node
	upstream *harness.Upstream
}

// gets returns a function that sends a number of requests.
func gets(count int, headers ...string) func(*refusalTest) {
	return func(r *refusalTest) {
		for range count {
			r.n.Get("/x", headers...)
		}
	}
}

// getsAs is like gets with a token of alice that has these claims too.
func getsAs(count int, claims map[string]any) func(*refusalTest) {
	return signedGets(count, "HS256", harness.Secret, claims)
}

func signedGets(count int, algorithm, secret string, claims map[string]any) func(*refusalTest) {
	return func(r *refusalTest) {
		all := map[string]any{"iss": "api-gateway", "sub": "alice", "exp": time.Now().Add(24 * time.Hour).Unix()}
		for name, value := range claims {
			all[name] = value
		}
		gets(count, "Authorization", "Bearer "+harness.SignToken(r, algorithm, secret, all))(r)
	}
}

// beside provokes the refusal while another request is in progress.
func beside(provoke func(*refusalTest), headers ...string) func(*refusalTest) {
	return func(r *refusalTest) {
		defer nodetest.HoldRequest(r.T, r.n, r.upstream, "/x", headers...)()
		provoke(r)
	}
}

// raw sends the rest of a request after its method, its path and its host.
func raw(method, rest string) func(*refusalTest) {
	return func(r *refusalTest) { nodetest.Dial(r, r.n, method+" /x HTTP/1.1\r\nHost: a\r\n"+rest) }
}

func hanging(provoke func(*refusalTest)) func(*refusalTest) {
	return func(r *refusalTest) {
		r.upstream.Handle(func(_ http.ResponseWriter, req *http.Request) { <-req.Context().Done() })
		provoke(r)
	}
}

func calls(count int, message string, headers ...string) func(*refusalTest) {
	return func(r *refusalTest) {
		for range count {
			nodetest.CallGRPC(r.T, r.n, "/x", message, headers...)
		}
	}
}

func limitCases() []refusalCase {
	return []refusalCase{
		{
			name:     "one of three limits",
			problem:  problem.RateLimited,
			sections: "global_rate_limit: {rps: 1000}\nplans: {default: [{quota: 9, per: day}]}",
			route:    needsLogin + "rate_limit: [{key_by: ip, rps: 100}, {key_by: user, rate: 1, per: day, burst: 2}]",
			provoke:  getsAs(3, nil),
			want:     "rate-limited: routes[1].rate_limit[1] is {key_by: user, rate: 1, per: day, burst: 2}",
			limit:    "user-day alice",
		},
		{
			name:     "global limit",
			problem:  problem.RateLimited,
			sections: "global_rate_limit: {rate: 1, per: day}",
			route:    toUpstream,
			provoke:  gets(2),
			want:     "global_rate_limit is {key_by: global, rate: 1, per: day}",
			limit:    "global-day ",
		},
		{
			name:     "quota of a plan",
			problem:  problem.QuotaExceeded,
			sections: "plans: {default: [{quota: 9, per: day}], pro: [{quota: 1, per: day, name: daily}]}",
			route:    needsLogin,
			provoke:  getsAs(2, map[string]any{"plan": "pro"}),
			want:     "plans.pro is {key_by: user, quota: 1, per: day}",
			limit:    "daily alice",
		},
		{
			name:    "number of a claim",
			problem: problem.RateLimited,
			route:   needsLogin + `rate_limit: {key_by: "claim:team", rate: 9, per: day, number_from: "claim:n"}`,
			provoke: getsAs(2, map[string]any{"team": "red", "n": 1}),
			want:    "number_from: claim:n}: the claim of the caller is 1",
			limit:   "claim-day red",
		},
		{
			name:    "API key as key",
			problem: problem.RateLimited,
			route:   toUpstream + `rate_limit: {key_by: "header:X-API-Key", rate: 1, per: day}`,
			provoke: gets(2, "X-API-Key", planted+","+planted),
			want:    "{key_by: header:X-API-Key, rate: 1, per: day}",
			limit:   "header-day " + hidden,
		},
		{
			name:    "cookie as a part of the key",
			problem: problem.RateLimited,
			route:   toUpstream + `rate_limit: {key_by: ["header:X-Missing", "header:Cookie", ip], rate: 1, per: day}`,
			provoke: gets(2, "Cookie", "a="+planted+","+planted),
			want:    "{key_by: [header:X-Missing, header:Cookie, ip], rate",
			limit:   "header-day 127.0.0.1," + hidden + ",127.0.0.1",
		},
		{
			name:     "quota without Redis",
			problem:  problem.QuotaUnavailable,
			sections: `redis: {addrs: ["127.0.0.1:1"]}`,
			route:    toUpstream + "rate_limit: {quota: 40, per: month}",
			provoke:  gets(3),
			want:     "the caller has used what this node may admit without it; routes[1].rate_limit is",
			limit:    "ip-.* 127.0.0.1",
		},
		{
			name:     "without Redis",
			problem:  problem.RateLimited,
			sections: `redis: {addrs: ["127.0.0.1:1"]}`,
			route:    toUpstream + "rate_limit: {rps: 9, on_redis_down: closed}",
			provoke:  gets(1),
			want:     "routes[1].rate_limit.on_redis_down is closed",
			limit:    "ip 127.0.0.1",
		},
		{
			name:    "concurrency",
			problem: problem.ConcurrencyExceeded,
			route:   toUpstream + "rate_limit: {concurrency: 1}",
			provoke: beside(gets(1)),
			want:    "routes[1].rate_limit is {key_by: ip, concurrency: 1}",
			limit:   "ip-concurrency 127.0.0.1",
		},
		{
			name:    "queue for permits",
			problem: problem.ConcurrencyExceeded,
			route:   toUpstream + "rate_limit: [{rps: 9}, {key_by: global, concurrency: 1, wait_ms: 50}]",
			provoke: beside(gets(1)),
			want:    "routes[1].rate_limit[1] is {key_by: global, concurrency: 1, wait_ms: 50}",
			limit:   "global-concurrency ",
		},
		{
			name:    "wait is too long",
			problem: problem.RateLimited,
			route:   toUpstream + "rate_limit: {rate: 1, per: day, wait_ms: 50}",
			provoke: gets(2),
			want:    "{key_by: ip, rate: 1, per: day, wait_ms: 50}",
			limit:   "ip-day 127.0.0.1",
		},
		{
			name:    "too many wait",
			problem: problem.Overloaded,
			server:  "max_in_flight: 2, max_in_flight_per_client: 2",
			route:   toUpstream + "rate_limit: {rate: 400, per: day, burst: 1, wait_ms: 600000}",
			provoke: func(r *refusalTest) {
				gets(1)(r)
				raw("GET", "Connection: close\r\n\r\n")(r)
				testutil.Eventually(r, "a request waits", nodetest.IsWaiting(r.n, 1))
				gets(1)(r)
			},
			want: "1 can wait, because server.max_in_flight is 2",
		},
		{
			name:    "node stops",
			problem: problem.Overloaded,
			server:  "drain_timeout_ms: 300000",
			route:   toUpstream + "rate_limit: {rate: 200, per: day, burst: 1, wait_ms: 600000}",
			provoke: func(r *refusalTest) {
				gets(1)(r)
				raw("GET", "Connection: close\r\n\r\n")(r)
				testutil.Eventually(r, "a request waits", nodetest.IsWaiting(r.n, 1))
				r.n.Stop()
			},
			want: "server.drain_timeout_ms is 300000",
		},
		{
			name:    "gRPC",
			problem: problem.RateLimited,
			route:   toHTTP2 + "rate_limit: {rate: 1, per: day}",
			provoke: calls(2, ""),
			want:    "routes[1].rate_limit is {key_by: ip, rate: 1, per: day}",
			limit:   "ip-day 127.0.0.1",
		},
	}
}

func loginCases() []refusalCase {
	const service = `forward_auth: {url: "${UPSTREAM}/check?key=` + planted + `", timeout_ms: 60000}`
	denied := func(provoke func(*refusalTest)) func(*refusalTest) {
		return func(r *refusalTest) {
			r.upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
			provoke(r)
		}
	}
	return []refusalCase{
		{
			name:    "failed logins",
			problem: problem.RateLimited,
			route:   needsLogin,
			provoke: gets(21),
			want:    "too many failed logins; a route without an ip limit allows 20 per second",
			limit:   "failed_auth 127.0.0.1",
		},
		{
			name:    "failed logins with an ip limit",
			problem: problem.RateLimited,
			route:   needsLogin + "rate_limit: {rate: 1, per: day}",
			provoke: gets(2),
			want:    "too many failed logins; routes[1].rate_limit is {key_by: ip, rate: 1, per: day}",
			limit:   "ip-day 127.0.0.1",
		},
		{
			name:    "no credentials are verified",
			problem: problem.RateLimited,
			route:   needsLogin,
			provoke: signedGets(121, "HS256", planted, nil),
			want:    "100 wrong credentials within 1s",
			limit:   "failed_auth 127.0.0.1",
		},
		{
			name:    "lockout",
			problem: problem.RateLimited,
			route:   needsLogin + `rate_limit: {key_by: "header:Authorization", rate: 2, per: day, cost_from: "status:401", block_s: 900}`,
			provoke: gets(3, "Authorization", "Bearer "+planted),
			want:    "cost_from: status:401, block_s: 900}",
			limit:   "header-day " + hidden,
		},
		{
			name:    "destination",
			problem: problem.BadDestination,
			route:   `upstream: "${UPSTREAM}"`,
			want:    "a path of routes[1]",
			provoke: func(r *refusalTest) { harness.Request(r, "MOVE", r.n.URL("/x"), "", "Destination", "/other") },
		},
		{
			name:    "encoded body",
			problem: problem.EncodedBody,
			route:   "respond: {}, middleware: [reads]",
			want:    "a middleware reads the body",
			provoke: func(r *refusalTest) { harness.Request(r, "POST", r.n.URL("/x"), "body", "Content-Encoding", "gzip") },
		},
		{
			name:    "no token",
			problem: problem.TokenMissing,
			route:   needsLogin,
			provoke: gets(1),
			want:    "routes[1].auth_required is true",
		},
		{
			name:    "secret",
			problem: problem.TokenInvalid,
			route:   needsLogin,
			provoke: signedGets(1, "HS256", planted, nil),
			want:    "jwt.secret has 1 key",
		},
		{
			name:    "algorithm",
			problem: problem.TokenInvalid,
			route:   needsLogin,
			provoke: signedGets(1, "none", "", nil),
			want:    "jwt.algorithms is [HS256]",
		},
		{
			name:    "issuer",
			problem: problem.TokenInvalid,
			route:   needsLogin,
			provoke: getsAs(1, map[string]any{"iss": "x"}),
			want:    "jwt.issuer is api-gateway",
		},
		{
			name:     "audience",
			problem:  problem.TokenInvalid,
			sections: jwtSection + "audience: shop}",
			route:    needsLogin,
			provoke:  getsAs(1, nil),
			want:     "jwt.audience is shop",
		},
		{
			name:    "clock",
			problem: problem.TokenInvalid,
			route:   needsLogin,
			provoke: getsAs(1, map[string]any{"nbf": time.Now().Add(time.Hour).Unix()}),
			want:    "jwt.leeway_s is 30",
		},
		{
			name:     "no keys",
			problem:  problem.KeysUnavailable,
			sections: jwtSection + `issuer: api-gateway, jwks_url: "http://127.0.0.1:1/keys?` + planted + `"}`,
			route:    needsLogin,
			provoke:  signedGets(1, "RS256", "", nil),
			want:     "jwt.jwks_url is http://127.0.0.1:1/keys",
		},
		{
			name:    "requirements",
			problem: problem.Forbidden,
			route:   needsLogin + "require: {scope: admin, claims: {team: red}}, issuers: [api_keys]",
			provoke: getsAs(1, nil),
			want:    "routes[1].require.scope is admin, routes[1].require.claims.team is red, routes[1].issuers is [api_keys]",
		},
		{
			name:    "deny",
			problem: problem.AddressDenied,
			route:   toUpstream + "deny: [10.0.0.0/8, 127.0.0.0/8]",
			provoke: gets(1),
			want:    "routes[1].deny has 127.0.0.0/8",
		},
		{
			name:    "allow",
			problem: problem.AddressDenied,
			route:   toUpstream + "allow: [10.0.0.1, 10.0.0.2, 10.0.0.3, 10.0.0.4, 10.0.0.5]",
			provoke: gets(1),
			want:    "routes[1].allow is [10.0.0.1, 10.0.0.2, 10.0.0.3, 10.0.0.4] and 1 more",
		},
		{
			name:     "service denies",
			sections: service,
			route:    toUpstream,
			provoke:  denied(gets(1)),
			want:     "service: forward_auth.url is http://127.0.0.1:",
		},
		{
			name:    "service denies a call",
			problem: problem.Forbidden,
			route:   toHTTP2 + service,
			provoke: denied(calls(1, "")),
			want:    "routes[1].forward_auth.url is http://",
		},
		{
			name:    "service hangs",
			problem: problem.AuthUnavailable,
			route:   toUpstream + strings.Replace(service, "60000", "50", 1),
			provoke: hanging(gets(1)),
			want:    "/check, routes[1].forward_auth.timeout_ms is 50",
		},
	}
}

func boundCases() []refusalCase {
	chunk := func(size int) string {
		return fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", size, strings.Repeat("a", size))
	}
	return []refusalCase{
		{
			name:    "in flight on the node",
			problem: problem.Overloaded,
			server:  "max_in_flight: 1",
			route:   toUpstream,
			provoke: beside(gets(1)),
			want:    "server.max_in_flight is 1",
		},
		{
			name:    "in flight for the client",
			problem: problem.TooManyConnections,
			server:  "max_in_flight_per_client: 1",
			route:   toUpstream,
			provoke: beside(gets(1)),
			want:    "server.max_in_flight_per_client is 1; if the client is a load balancer, add it to server.trusted_proxies",
		},
		{
			name:     "body",
			problem:  problem.BodyTooLarge,
			sections: nodetest.BodyLimit(1000),
			route:    toUpstream,
			provoke:  raw("POST", "Content-Length: 100000\r\n\r\n"),
			want:     "routes[1].max_body_bytes is 1000",
		},
		{
			name:    "body in chunks",
			problem: problem.BodyTooLarge,
			route:   toUpstream + "max_body_bytes: 9",
			provoke: raw("POST", chunk(10)),
			want:    "routes[1].max_body_bytes is 9",
		},
		{
			name:    "message",
			problem: problem.BodyTooLarge,
			route:   toHTTP2 + "max_body_bytes: 3",
			provoke: calls(1, "four"),
			want:    "routes[1].max_body_bytes is 3",
		},
		{
			name:    "body for a middleware",
			problem: problem.BodyTooLarge,
			server:  "max_buffered_bytes: 1048576",
			route:   toUpstream + "middleware: [reads], max_body_bytes: unlimited",
			provoke: raw("POST", "Content-Length: 200000\r\n\r\nsome bytes"),
			want:    "server.max_buffered_bytes is 1048576",
		},
		{
			name:    "header",
			problem: problem.HeadersTooLarge,
			route:   toUpstream,
			provoke: raw("GET", "A: "+strings.Repeat(planted, 500)),
			want:    "server.max_header_bytes is 2048",
		},
		// TestSlowRequestsTimeOut has the cases of server.read_timeout_ms.
		{
			name:    "slow stream",
			problem: problem.RequestTimeout,
			route:   toUpstream + "max_body_bytes: 20000, stream_requests: true, idle_timeout_ms: 50, middleware: [reads]",
			provoke: raw("POST", "Content-Length: 20000\r\n\r\nsome bytes"),
			want:    "routes[1].idle_timeout_ms is 50",
		},
		{
			name:    "streams of a client",
			problem: problem.TooManyConnections,
			server:  "max_connections_per_client: 1",
			route:   toUpstream,
			provoke: func(r *refusalTest) {
				nodetest.SendHTTP2(r.T, nodetest.HTTP2Client(r.T, nil), "GET", r.n.URL("/x"), nil)
			},
			want: "server.max_connections_per_client is 1; if the client is a load balancer, add it to server.trusted_proxies",
		},
		{
			name:    "upstream connections of a client",
			problem: problem.TooManyConnections,
			route:   toUpstream + "connections: {max: 4}",
			provoke: beside(gets(1)),
			want:    "connections.max_per_client is 1; if the client is a load balancer, add it to server.trusted_proxies",
		},
		{
			name:    "upstream connections",
			problem: problem.NoUpstream,
			route:   toUpstream + "connections: {max: 1, max_per_client: 2, wait_ms: 5}",
			provoke: beside(gets(1)),
			want:    "connections.max is 1, connections.wait_ms is 5",
		},
		{
			name:    "breaker",
			problem: problem.CircuitOpen,
			route:   `upstream: "http://127.0.0.1:1", breaker: {failures: 2, failure_ratio: 1, open_ms: 600000}`, // no trials
			provoke: gets(3),
			want:    "breaker.failures is 2, breaker.open_ms is 600000",
		},
		{
			name:    "timeout",
			problem: problem.UpstreamTimeout,
			route:   toUpstream + "timeout_ms: 50",
			provoke: hanging(gets(1)),
			want:    "timeout_ms is 50",
		},
		{
			name:    "timeout of a try",
			problem: problem.UpstreamTimeout,
			route:   toUpstream + "timeout_ms: 600000, retry: {attempts: 1, try_timeout_ms: 50}",
			provoke: hanging(gets(1)),
			want:    "retry.try_timeout_ms is 50",
		},
		{
			name:    "timeout of a call",
			problem: problem.UpstreamTimeout,
			route:   toHTTP2,
			provoke: hanging(calls(1, "", "Grpc-Timeout", "50m")),
			want:    "grpc-timeout of the client",
		},
		{
			name:    "timeout of a middleware",
			problem: problem.UpstreamTimeout,
			route:   toUpstream + "timeout_ms: 50, middleware: [hangs]",
			provoke: gets(1),
			want:    "timeout_ms is 50",
		},
		{
			name:    "ambiguous path",
			problem: problem.AmbiguousPath,
			route:   needsLogin,
			provoke: func(r *refusalTest) { r.n.Get("/X") },
			want:    "routes[0].allow_ambiguous_path is false",
		},
		{
			name:    "method",
			problem: problem.MethodNotAllowed,
			route:   toUpstream + "methods: [POST]",
			provoke: raw("PUT", "\r\n"),
			want:    "methods of the routes for this path: GET, HEAD, POST",
		},
		{
			name:    "not cached",
			problem: problem.NotCached,
			route:   toUpstream + "cache: {}",
			provoke: gets(1, "Cache-Control", "only-if-cached"),
			want:    "only-if-cached",
		},
		{
			name:    "two lengths",
			problem: problem.BadRequest,
			route:   toUpstream,
			provoke: raw("POST", "Content-Length: 1\r\n"+chunk(1)),
			want:    "both Content-Length and Transfer-Encoding",
		},
	}
}

func TestAccessLogNamesTheSettingOfEachRefusal(t *testing.T) {
	t.Parallel()
	covered := map[*problem.Problem]bool{}
	for _, p := range []*problem.Problem{ // no setting causes these
		problem.BadPath, problem.Trailers, problem.AmbiguousCredentials, problem.NoRoute, problem.ClientClosedRequest, problem.Internal,
		problem.UpstreamFailed, problem.HTTPVersion, problem.Blocked, problem.UsageUnavailable,
	} {
		covered[p] = true
	}
	for _, c := range slices.Concat(limitCases(), loginCases(), boundCases()) {
		covered[c.problem] = true
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.run(t)
		})
	}
	for _, p := range problem.All() {
		if !covered[p] {
			t.Errorf("no case provokes %s", p.Code)
		}
	}
}

func (c refusalCase) run(t *testing.T) {
	upstream := harness.StartUpstream(t)
	now := time.Now()
	text := nodetest.ConfigFile(c.sections+"\nroutes: [{path: '/*', methods: [GET], respond: {body: other}}, {path: /x, "+c.route+"}]", c.server)
	text = strings.NewReplacer("${UPSTREAM}", upstream.URL, "${HTTP2_UPSTREAM}", "h2c://"+upstream.Addr).Replace(text)
	options := node.Options{
		Lookup: func(string) (string, bool) { return "", false },
		Middleware: middleware.NewSet(middleware.Handlers{
			"reads": func(c fiber.Ctx) error { return c.Send(c.Body()) },
			"hangs": func(c fiber.Ctx) error {
				<-c.Context().Done()
				return c.Context().Err()
			},
		}),
	}
	if strings.HasPrefix(c.limit, "failed_auth") { // freeze the clock, so that a per-second limit does not refill
		options.Now = func() time.Time { return now }
	}
	n := harness.StartWithOptions(t, text, options)
	c.provoke(&refusalTest{T: t, n: n, upstream: upstream})
	status := ""
	if c.problem != nil {
		status = fmt.Sprintf(`"status":%d`, c.problem.Status)
	}
	_, line := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, n, `"bytes_out"`, status, c.want))
	limit := ""
	if name, isSet := line["limit_name"]; isSet {
		limit = fmt.Sprint(name, " ", line["limit_key"])
	}
	if !regexp.MustCompile("^"+c.limit+"$").MatchString(limit) || (line["limit"] == "denied") != (c.limit != "") {
		t.Errorf("the line has the limit %q, want %q: %v", limit, c.limit, line)
	}
	if secret := n.Log.Line(planted, `"bytes_out"`); secret != "" {
		t.Errorf("the log contains a secret: %s", secret)
	}
	if c.name != "node stops" { // its admin port is closed
		c.checkSetting(t, n)
	}
}

// checkSetting checks that GET /refusals has the full path of the setting that the log names.
func (c refusalCase) checkSetting(t *testing.T, n *harness.Node) {
	var refusals []refusal.Refusal
	if err := json.Unmarshal([]byte(n.AdminRequest("GET", "/refusals", "").Body), &refusals); err != nil {
		t.Fatal(err)
	}
	hasNone := slices.Contains([]string{"encoded body", "method", "not cached", "timeout of a call", "two lengths"}, c.name)
	if !slices.ContainsFunc(refusals, func(r refusal.Refusal) bool {
		isNamed := strings.Contains(r.Cause, strings.TrimPrefix(r.Setting, "routes[1]."))
		return isNamed && (r.Setting == "") == hasNone
	}) {
		t.Errorf("got the refusals %+v, want one with the setting that its cause names", refusals)
	}
}

// An operator can tell callers apart, but nobody can compute the fingerprint of a guessed password.
func TestFingerprintsOfHeaders(t *testing.T) {
	t.Parallel()
	const routes = `routes: [{path: /x, respond: {body: ok}, rate_limit: {key_by: "header:Authorization", rate: 1, per: day}}]`
	one := harness.Start(t, nodetest.ConfigFile(routes))
	other := harness.Start(t, nodetest.ConfigFile(routes))
	requests := 0
	fingerprint := func(n *harness.Node, password string) any {
		requests++
		id := fmt.Sprint("request-", requests)
		n.Get("/x", "Authorization", password)
		n.Get("/x", "Authorization", password, "X-Request-ID", id)
		_, line := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, n, id))
		return line["limit_key"]
	}
	first := fingerprint(one, nodetest.BasicAuth("ann", "right"))
	again := fingerprint(one, nodetest.BasicAuth("ann", "right"))
	another := fingerprint(one, nodetest.BasicAuth("ann", "wrong"))
	elsewhere := fingerprint(other, nodetest.BasicAuth("ann", "right"))
	if first != again || first == another || first == elsewhere {
		t.Errorf("got %v, then %v, %v for another password, and %v on another node", first, again, another, elsewhere)
	}
}
