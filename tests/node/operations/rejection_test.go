package operations

import (
	"fmt"
	"maps"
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
	hidden           = `hidden:[0-9a-f]{1,8}` // matches the fingerprint that the log has instead of a secret
	loadBalancerHint = "if the client is a load balancer, add it to server.trusted_proxies"
)

// claims are the claims of a token, besides those that make it valid.
type claims = map[string]any

// refusalCase provokes one refusal on a node of its own.
type refusalCase struct {
	name         string
	server       string // keys of the section server
	sections     string // further sections
	route        string // routes[1]; routes[0] answers GET for all other paths
	provoke      func(*refusalTest)
	freezesClock bool // so that a limit per second does not refill
	stopsNode    bool // so its admin port cannot be asked

	wantProblem   *problem.Problem // nil: the response is not a problem document
	wantError     string           // part of the field error in the access log
	wantLimitName string           // regular expression; empty: no limit has refused
	wantLimitKey  string           // regular expression
	wantNoSetting bool             // GET /refusals names no setting, because none is to blame
}

// refusalTest is the node of a case.
type refusalTest struct {
	*testing.T

	node     *harness.Node
	upstream *harness.Upstream
}

// sendGets sends that many requests to /x.
func sendGets(count int, headers ...string) func(*refusalTest) {
	return func(r *refusalTest) {
		for range count {
			r.node.Get("/x", headers...)
		}
	}
}

// sendGetsAsAlice is like sendGets, with a correctly signed token of alice that has these claims too.
func sendGetsAsAlice(count int, more claims) func(*refusalTest) {
	return func(r *refusalTest) {
		all := claims{"sub": "alice"}
		maps.Copy(all, more)
		sendGets(count, "Authorization", nodetest.TokenWith(r.T, all))(r)
	}
}

// sendGetsWithToken is like sendGets, with a token of alice that is signed in this way.
func sendGetsWithToken(count int, algorithm, secret string) func(*refusalTest) {
	return func(r *refusalTest) {
		alice := claims{"iss": "api-gateway", "sub": "alice", "exp": time.Now().Add(24 * time.Hour).Unix()}
		sendGets(count, "Authorization", "Bearer "+harness.SignToken(r, algorithm, secret, alice))(r)
	}
}

// duringAnotherRequest provokes the refusal while another request is in progress.
func duringAnotherRequest(provoke func(*refusalTest), headers ...string) func(*refusalTest) {
	return func(r *refusalTest) {
		defer nodetest.HoldRequest(r.T, r.node, r.upstream, "/x", headers...)()
		provoke(r)
	}
}

// sendRaw sends the text of a request, and does not wait for the response.
func sendRaw(request string) func(*refusalTest) {
	return func(r *refusalTest) { nodetest.Dial(r, r.node, request) }
}

// sendPost sends a body to /x.
func sendPost(contentType, body string) func(*refusalTest) {
	return func(r *refusalTest) { harness.Request(r, "POST", r.node.URL("/x"), body, "Content-Type", contentType) }
}

// withHangingUpstream provokes the refusal while the upstream never responds.
func withHangingUpstream(provoke func(*refusalTest)) func(*refusalTest) {
	return func(r *refusalTest) {
		r.upstream.Handle(func(_ http.ResponseWriter, req *http.Request) { <-req.Context().Done() })
		provoke(r)
	}
}

// sendGRPCCalls calls /x that many times with one message.
func sendGRPCCalls(count int, message string, headers ...string) func(*refusalTest) {
	return func(r *refusalTest) {
		for range count {
			nodetest.CallGRPC(r.T, r.node, "/x", message, headers...)
		}
	}
}

// jsonCases are the refusals by routes that read fields of the body.
func jsonCases() []refusalCase {
	const onlySmall = `{path: /x, upstream: "${UPSTREAM}", require: {json: {model: small}}}`

	return []refusalCase{
		{
			name:    "repeated JSON field",
			route:   onlySmall,
			provoke: sendPost("application/json", `{"model": "small", "model": "`+planted+`"}`),

			wantProblem: problem.BadJSON,
			wantError:   "routes[1] uses fields of the body, and the body has model twice",
		},
		{
			name:    "form instead of JSON",
			route:   onlySmall,
			provoke: sendPost("application/x-www-form-urlencoded", "model="+planted),

			wantProblem: problem.NotJSON,
			wantError:   "routes[1] uses fields of the body, and the Content-Type must be application/json",
		},
		{
			name:    "JSON value that is not listed",
			route:   onlySmall,
			provoke: sendPost("application/json", `{"model": "`+planted+`"}`),

			wantProblem: problem.JSONDenied,
			wantError:   "the body has another value; routes[1].require.json.model is",
		},
		{
			name:    "JSON value without an upstream",
			route:   `{path: /x, upstreams: [{url: "${UPSTREAM}", if_json: {model: small}}]}`,
			provoke: sendPost("application/json", `{"model": "`+planted+`"}`),

			wantProblem: problem.JSONDenied,
			wantError:   "the body meets the if_json of none of routes[1].upstreams",
		},
	}
}

// limitCases are the refusals by rates, quotas and concurrency limits.
func limitCases() []refusalCase {
	return []refusalCase{
		{
			name: "one of three limits",
			sections: `
global_rate_limit: {rps: 1000}
plans: {default: [{quota: 9, per: day}]}`,
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: [{key_by: ip, rps: 100}, {key_by: user, rate: 1, per: day, burst: 2}]`,
			provoke: sendGetsAsAlice(3, claims{}),

			wantProblem:   problem.RateLimited,
			wantError:     "rate-limited: routes[1].rate_limit[1] is {key_by: user, rate: 1, per: day, burst: 2}",
			wantLimitName: "user-day",
			wantLimitKey:  "alice",
		},
		{
			name:     "global limit",
			sections: "global_rate_limit: {rate: 1, per: day}",
			route:    `{path: /x, upstream: "${UPSTREAM}"}`,
			provoke:  sendGets(2),

			wantProblem:   problem.RateLimited,
			wantError:     "global_rate_limit is {key_by: global, rate: 1, per: day}",
			wantLimitName: "global-day",
		},
		{
			name:     "quota of a plan",
			sections: "plans: {default: [{quota: 9, per: day}], pro: [{quota: 1, per: day, name: daily}]}",
			route:    `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke:  sendGetsAsAlice(2, claims{"plan": "pro"}),

			wantProblem:   problem.QuotaExceeded,
			wantError:     "plans.pro is {key_by: user, quota: 1, per: day}",
			wantLimitName: "daily",
			wantLimitKey:  "alice",
		},
		{
			name: "number of a claim",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {key_by: "claim:team", rate: 9, per: day, number_from: "claim:n"}`,
			provoke: sendGetsAsAlice(2, claims{"team": "red", "n": 1}),

			wantProblem:   problem.RateLimited,
			wantError:     "number_from: claim:n}: the claim of the caller is 1",
			wantLimitName: "claim-day",
			wantLimitKey:  "red",
		},
		{
			name: "API key as key",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: "header:X-API-Key", rate: 1, per: day}`,
			provoke: sendGets(2, "X-API-Key", planted+","+planted),

			wantProblem:   problem.RateLimited,
			wantError:     "{key_by: header:X-API-Key, rate: 1, per: day}",
			wantLimitName: "header-day",
			wantLimitKey:  hidden,
		},
		{
			// The address stands in for the missing header, so the key has it twice.
			name: "cookie as a part of the key",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: ["header:X-Missing", "header:Cookie", ip], rate: 1, per: day}`,
			provoke: sendGets(2, "Cookie", "a="+planted+","+planted),

			wantProblem:   problem.RateLimited,
			wantError:     "{key_by: [header:X-Missing, header:Cookie, ip], rate",
			wantLimitName: "header-day",
			wantLimitKey:  "127.0.0.1," + hidden + ",127.0.0.1",
		},
		{
			// Without Redis, one of 20 nodes admits 2 of a quota of 40.
			name:     "quota without Redis",
			sections: `redis: {addrs: ["127.0.0.1:1"], min_nodes: 20}`,
			route:    `{path: /x, upstream: "${UPSTREAM}", rate_limit: {quota: 40, per: month}}`,
			provoke:  sendGets(3),

			wantProblem:   problem.QuotaUnavailable,
			wantError:     "the caller has used what this node may admit without it; routes[1].rate_limit is",
			wantLimitName: "ip-.*",
			wantLimitKey:  "127.0.0.1",
		},
		{
			name:     "without Redis",
			sections: `redis: {addrs: ["127.0.0.1:1"]}`,
			route:    `{path: /x, upstream: "${UPSTREAM}", rate_limit: {rps: 9, on_redis_down: closed}}`,
			provoke:  sendGets(1),

			wantProblem:   problem.RateLimited,
			wantError:     "routes[1].rate_limit.on_redis_down is closed",
			wantLimitName: "ip",
			wantLimitKey:  "127.0.0.1",
		},
		{
			name:    "concurrency",
			route:   `{path: /x, upstream: "${UPSTREAM}", rate_limit: {concurrency: 1}}`,
			provoke: duringAnotherRequest(sendGets(1)),

			wantProblem:   problem.ConcurrencyExceeded,
			wantError:     "routes[1].rate_limit is {key_by: ip, concurrency: 1}",
			wantLimitName: "ip-concurrency",
			wantLimitKey:  "127.0.0.1",
		},
		{
			name: "queue for permits",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    rate_limit: [{rps: 9}, {key_by: global, concurrency: 1, wait_ms: 50}]`,
			provoke: duringAnotherRequest(sendGets(1)),

			wantProblem:   problem.ConcurrencyExceeded,
			wantError:     "routes[1].rate_limit[1] is {key_by: global, concurrency: 1, wait_ms: 50}",
			wantLimitName: "global-concurrency",
		},
		{
			name:    "wait is too long",
			route:   `{path: /x, upstream: "${UPSTREAM}", rate_limit: {rate: 1, per: day, wait_ms: 50}}`,
			provoke: sendGets(2),

			wantProblem:   problem.RateLimited,
			wantError:     "{key_by: ip, rate: 1, per: day, wait_ms: 50}",
			wantLimitName: "ip-day",
			wantLimitKey:  "127.0.0.1",
		},
		{
			// Half of max_in_flight may wait. A token takes 216 s, so wait_ms alone would admit both.
			name:   "too many wait",
			server: "max_in_flight: 2, max_in_flight_per_client: 2",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    rate_limit: {rate: 400, per: day, burst: 1, wait_ms: 600000}`,
			provoke: func(r *refusalTest) {
				sendGets(1)(r)
				sendRaw("GET /x HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")(r)
				testutil.Eventually(r, "a request waits", nodetest.IsWaiting(r.node, 1))
				sendGets(1)(r)
			},

			wantProblem: problem.Overloaded,
			wantError:   "1 can wait, because server.max_in_flight is 2",
		},
		{
			// A token takes 432 s, which is longer than drain_timeout_ms.
			name:   "node stops",
			server: "drain_timeout_ms: 300000",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    rate_limit: {rate: 200, per: day, burst: 1, wait_ms: 600000}`,
			provoke: func(r *refusalTest) {
				sendGets(1)(r)
				sendRaw("GET /x HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")(r)
				testutil.Eventually(r, "a request waits", nodetest.IsWaiting(r.node, 1))
				r.node.Stop()
			},
			stopsNode: true,

			wantProblem: problem.Overloaded,
			wantError:   "server.drain_timeout_ms is 300000",
		},
		{
			name:    "gRPC",
			route:   `{path: /x, upstream: "${HTTP2_UPSTREAM}", rate_limit: {rate: 1, per: day}}`,
			provoke: sendGRPCCalls(2, ""),

			wantProblem:   problem.RateLimited,
			wantError:     "routes[1].rate_limit is {key_by: ip, rate: 1, per: day}",
			wantLimitName: "ip-day",
			wantLimitKey:  "127.0.0.1",
		},
	}
}

// loginCases are the refusals by authentication and access rules.
func loginCases() []refusalCase {
	withDenyingService := func(provoke func(*refusalTest)) func(*refusalTest) {
		return func(r *refusalTest) {
			r.upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
			provoke(r)
		}
	}
	return []refusalCase{
		{
			name:         "failed logins",
			route:        `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke:      sendGets(21), // one more than the built-in limit
			freezesClock: true,

			wantProblem:   problem.RateLimited,
			wantError:     "too many failed logins; a route without an ip limit allows 20 per second",
			wantLimitName: "failed_auth",
			wantLimitKey:  "127.0.0.1",
		},
		{
			name:    "failed logins with an ip limit",
			route:   `{path: /x, upstream: "${UPSTREAM}", auth_required: true, rate_limit: {rate: 1, per: day}}`,
			provoke: sendGets(2),

			wantProblem:   problem.RateLimited,
			wantError:     "too many failed logins; routes[1].rate_limit is {key_by: ip, rate: 1, per: day}",
			wantLimitName: "ip-day",
			wantLimitKey:  "127.0.0.1",
		},
		{
			name:         "no credentials are verified",
			route:        `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke:      sendGetsWithToken(121, "HS256", planted), // 20 failed logins, and then 100 more and one
			freezesClock: true,

			wantProblem:   problem.RateLimited,
			wantError:     "100 wrong credentials within 1s",
			wantLimitName: "failed_auth",
			wantLimitKey:  "127.0.0.1",
		},
		{
			name: "lockout",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {key_by: "header:Authorization", rate: 2, per: day, cost_from: "status:401", block_s: 900}`,
			provoke: sendGets(3, "Authorization", "Bearer "+planted),

			wantProblem:   problem.RateLimited,
			wantError:     "cost_from: status:401, block_s: 900}",
			wantLimitName: "header-day",
			wantLimitKey:  hidden,
		},
		{
			// /other belongs to routes[0], so the MOVE would leave its route.
			name:    "destination",
			route:   `{path: /x, upstream: "${UPSTREAM}"}`,
			provoke: func(r *refusalTest) { harness.Request(r, "MOVE", r.node.URL("/x"), "", "Destination", "/other") },

			wantProblem: problem.BadDestination,
			wantError:   "a path of routes[1]",
		},
		{
			name:  "encoded body",
			route: `{path: /x, respond: {}, middleware: [reads]}`,
			provoke: func(r *refusalTest) {
				harness.Request(r, "POST", r.node.URL("/x"), "body", "Content-Encoding", "gzip")
			},

			wantProblem:   problem.EncodedBody,
			wantError:     "a middleware reads the body",
			wantNoSetting: true,
		},
		{
			name:    "no token",
			route:   `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke: sendGets(1),

			wantProblem: problem.TokenMissing,
			wantError:   "routes[1].auth_required is true",
		},
		{
			name:    "secret",
			route:   `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke: sendGetsWithToken(1, "HS256", planted),

			wantProblem: problem.TokenInvalid,
			wantError:   "jwt.secret has 1 key",
		},
		{
			name:    "algorithm",
			route:   `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke: sendGetsWithToken(1, "none", ""),

			wantProblem: problem.TokenInvalid,
			wantError:   "jwt.algorithms is [HS256]",
		},
		{
			name:    "issuer",
			route:   `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke: sendGetsAsAlice(1, claims{"iss": "x"}),

			wantProblem: problem.TokenInvalid,
			wantError:   "jwt.issuer is api-gateway",
		},
		{
			name:     "audience",
			sections: `jwt: {secret: ` + harness.Secret + `, audience: shop}`,
			route:    `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke:  sendGetsAsAlice(1, claims{}),

			wantProblem: problem.TokenInvalid,
			wantError:   "jwt.audience is shop",
		},
		{
			// The token is valid only in an hour. 30 s is the default leeway.
			name:    "clock",
			route:   `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke: sendGetsAsAlice(1, claims{"nbf": time.Now().Add(time.Hour).Unix()}),

			wantProblem: problem.TokenInvalid,
			wantError:   "jwt.leeway_s is 30",
		},
		{
			name: "no keys",
			sections: `
jwt:
  secret: ` + harness.Secret + `
  issuer: api-gateway
  audience: []
  jwks_url: "http://127.0.0.1:1/keys?PLANTED"`,
			route:   `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke: sendGetsWithToken(1, "RS256", ""),

			wantProblem: problem.KeysUnavailable,
			wantError:   "jwt.jwks_url is http://127.0.0.1:1/keys",
		},
		{
			name: "requirements",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    auth_required: true
    require: {scope: admin, claims: {team: red}}
    issuers: [api_keys]`,
			provoke: sendGetsAsAlice(1, claims{}),

			wantProblem: problem.Forbidden,
			wantError: "routes[1].require.scope is admin, routes[1].require.claims.team is red, " +
				"routes[1].issuers is [api_keys]",
		},
		{
			name:    "deny",
			route:   `{path: /x, upstream: "${UPSTREAM}", deny: [10.0.0.0/8, 127.0.0.0/8]}`,
			provoke: sendGets(1),

			wantProblem: problem.AddressDenied,
			wantError:   "routes[1].deny has 127.0.0.0/8",
		},
		{
			name: "allow",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    allow: [10.0.0.1, 10.0.0.2, 10.0.0.3, 10.0.0.4, 10.0.0.5]`,
			provoke: sendGets(1),

			wantProblem: problem.AddressDenied,
			wantError:   "routes[1].allow is [10.0.0.1, 10.0.0.2, 10.0.0.3, 10.0.0.4] and 1 more",
		},
		{
			// The client gets the service's own response, which is not a problem document.
			name:     "service denies",
			sections: `forward_auth: {url: "${UPSTREAM}/check?key=PLANTED", timeout_ms: 60000}`,
			route:    `{path: /x, upstream: "${UPSTREAM}"}`,
			provoke:  withDenyingService(sendGets(1)),

			wantError: "service: forward_auth.url is http://127.0.0.1:",
		},
		{
			name: "service denies a call",
			route: `
    path: /x
    upstream: "${HTTP2_UPSTREAM}"
    forward_auth: {url: "${UPSTREAM}/check?key=PLANTED", timeout_ms: 60000}`,
			provoke: withDenyingService(sendGRPCCalls(1, "")),

			wantProblem: problem.Forbidden,
			wantError:   "routes[1].forward_auth.url is http://",
		},
		{
			name: "service hangs",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    forward_auth: {url: "${UPSTREAM}/check?key=PLANTED", timeout_ms: 50}`,
			provoke: withHangingUpstream(sendGets(1)),

			wantProblem: problem.AuthUnavailable,
			wantError:   "/check, routes[1].forward_auth.timeout_ms is 50",
		},
	}
}

// boundCases are the refusals by sizes, timeouts and the capacity of the node or an upstream.
func boundCases() []refusalCase {
	chunkedBody := func(size int) string {
		return fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", size, strings.Repeat("a", size))
	}
	return []refusalCase{
		{
			name:    "in flight on the node",
			server:  "max_in_flight: 1",
			route:   `{path: /x, upstream: "${UPSTREAM}"}`,
			provoke: duringAnotherRequest(sendGets(1)),

			wantProblem: problem.Overloaded,
			wantError:   "server.max_in_flight is 1",
		},
		{
			name:    "in flight for the client",
			server:  "max_in_flight_per_client: 1",
			route:   `{path: /x, upstream: "${UPSTREAM}"}`,
			provoke: duringAnotherRequest(sendGets(1)),

			wantProblem: problem.TooManyConnections,
			wantError:   "server.max_in_flight_per_client is 1; " + loadBalancerHint,
		},
		{
			name:     "body",
			sections: `defaults: {max_body_bytes: 1000}`,
			route:    `{path: /x, upstream: "${UPSTREAM}"}`,
			provoke:  sendRaw("POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n"),

			wantProblem: problem.BodyTooLarge,
			wantError:   "routes[1].max_body_bytes is 1000",
		},
		{
			name:    "body in chunks",
			route:   `{path: /x, upstream: "${UPSTREAM}", max_body_bytes: 9}`,
			provoke: sendRaw("POST /x HTTP/1.1\r\nHost: a\r\n" + chunkedBody(10)),

			wantProblem: problem.BodyTooLarge,
			wantError:   "routes[1].max_body_bytes is 9",
		},
		{
			name:    "message",
			route:   `{path: /x, upstream: "${HTTP2_UPSTREAM}", max_body_bytes: 3}`,
			provoke: sendGRPCCalls(1, "four"),

			wantProblem: problem.BodyTooLarge,
			wantError:   "routes[1].max_body_bytes is 3",
		},
		{
			// A middleware needs the body twice, which is more than a client's quarter of max_buffered_bytes.
			name:    "body for a middleware",
			server:  "max_buffered_bytes: 1048576",
			route:   `{path: /x, upstream: "${UPSTREAM}", middleware: [reads], max_body_bytes: unlimited}`,
			provoke: sendRaw("POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\nsome bytes"),

			wantProblem: problem.BodyTooLarge,
			wantError:   "server.max_buffered_bytes is 1048576",
		},
		{
			// nodetest.ConfigFile allows 2 KiB, and this header has 3,500 bytes.
			name:    "header",
			route:   `{path: /x, upstream: "${UPSTREAM}"}`,
			provoke: sendRaw("GET /x HTTP/1.1\r\nHost: a\r\nA: " + strings.Repeat(planted, 500)),

			wantProblem: problem.HeadersTooLarge,
			wantError:   "server.max_header_bytes is 2048",
		},
		// TestSlowRequestsTimeOut has the cases of server.read_timeout_ms.
		{
			name: "slow stream",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    max_body_bytes: 20000
    stream_requests: true
    idle_timeout_ms: 50
    middleware: [reads]`,
			provoke: sendRaw("POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: 20000\r\n\r\nsome bytes"),

			wantProblem: problem.RequestTimeout,
			wantError:   "routes[1].idle_timeout_ms is 50",
		},
		{
			// The connection and its stream count as two.
			name:   "streams of a client",
			server: "max_connections_per_client: 1",
			route:  `{path: /x, upstream: "${UPSTREAM}"}`,
			provoke: func(r *refusalTest) {
				nodetest.SendHTTP2(r.T, nodetest.HTTP2Client(r.T, nil), "GET", r.node.URL("/x"), nil)
			},

			wantProblem: problem.TooManyConnections,
			wantError:   "server.max_connections_per_client is 1; " + loadBalancerHint,
		},
		{
			// By default, one client gets a quarter of max.
			name:    "upstream connections of a client",
			route:   `{path: /x, upstream: "${UPSTREAM}", connections: {max: 4}}`,
			provoke: duringAnotherRequest(sendGets(1)),

			wantProblem: problem.TooManyConnections,
			wantError:   "connections.max_per_client is 1; " + loadBalancerHint,
		},
		{
			name:    "upstream connections",
			route:   `{path: /x, upstream: "${UPSTREAM}", connections: {max: 1, max_per_client: 2, wait_ms: 5}}`,
			provoke: duringAnotherRequest(sendGets(1)),

			wantProblem: problem.NoUpstream,
			wantError:   "connections.max is 1, connections.wait_ms is 5",
		},
		{
			name: "breaker",
			route: `
    path: /x
    upstream: "http://127.0.0.1:1"
    breaker: {failures: 2, failure_ratio: 1, open_ms: 600000}`, // no trials
			provoke: sendGets(3),

			wantProblem: problem.CircuitOpen,
			wantError:   "breaker.failures is 2, breaker.open_ms is 600000",
		},
		{
			name:    "timeout",
			route:   `{path: /x, upstream: "${UPSTREAM}", timeout_ms: 50}`,
			provoke: withHangingUpstream(sendGets(1)),

			wantProblem: problem.UpstreamTimeout,
			wantError:   "timeout_ms is 50",
		},
		{
			name: "timeout of a try",
			route: `
    path: /x
    upstream: "${UPSTREAM}"
    timeout_ms: 600000
    retry: {attempts: 1, try_timeout_ms: 50}`,
			provoke: withHangingUpstream(sendGets(1)),

			wantProblem: problem.UpstreamTimeout,
			wantError:   "retry.try_timeout_ms is 50",
		},
		{
			name:    "timeout of a call",
			route:   `{path: /x, upstream: "${HTTP2_UPSTREAM}"}`,
			provoke: withHangingUpstream(sendGRPCCalls(1, "", "Grpc-Timeout", "50m")),

			wantProblem:   problem.UpstreamTimeout,
			wantError:     "grpc-timeout of the client",
			wantNoSetting: true,
		},
		{
			name:    "timeout of a middleware",
			route:   `{path: /x, upstream: "${UPSTREAM}", timeout_ms: 50, middleware: [hangs]}`,
			provoke: sendGets(1),

			wantProblem: problem.UpstreamTimeout,
			wantError:   "timeout_ms is 50",
		},
		{
			// /X matches routes[0], but some servers would take it for the protected /x.
			name:    "ambiguous path",
			route:   `{path: /x, upstream: "${UPSTREAM}", auth_required: true}`,
			provoke: func(r *refusalTest) { r.node.Get("/X") },

			wantProblem: problem.AmbiguousPath,
			wantError:   "routes[0].allow_ambiguous_path is false",
		},
		{
			// GET and HEAD are those of routes[0].
			name:    "method",
			route:   `{path: /x, upstream: "${UPSTREAM}", methods: [POST]}`,
			provoke: sendRaw("PUT /x HTTP/1.1\r\nHost: a\r\n\r\n"),

			wantProblem:   problem.MethodNotAllowed,
			wantError:     "methods of the routes for this path: GET, HEAD, POST",
			wantNoSetting: true,
		},
		{
			name:    "not cached",
			route:   `{path: /x, upstream: "${UPSTREAM}", cache: {}}`,
			provoke: sendGets(1, "Cache-Control", "only-if-cached"),

			wantProblem:   problem.NotCached,
			wantError:     "only-if-cached",
			wantNoSetting: true,
		},
		{
			name:    "two lengths",
			route:   `{path: /x, upstream: "${UPSTREAM}"}`,
			provoke: sendRaw("POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n" + chunkedBody(1)),

			wantProblem:   problem.BadRequest,
			wantError:     "both Content-Length and Transfer-Encoding",
			wantNoSetting: true,
		},
	}
}

// An operator must see from one log line which setting has refused a request, and no secret. Each problem that a
// setting can cause needs a case.
func TestAccessLogNamesTheSettingOfEachRefusal(t *testing.T) {
	t.Parallel()
	tests := slices.Concat(limitCases(), loginCases(), boundCases(), jsonCases())
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node, upstream := test.start(t)

			test.provoke(&refusalTest{T: t, node: node, upstream: upstream})

			test.checkLog(t, node)
			if !test.stopsNode {
				test.checkSetting(t, node)
			}
		})
	}

	// No setting causes these problems, so they need no case.
	withoutSetting := []*problem.Problem{
		problem.BadPath, problem.Trailers, problem.AmbiguousCredentials, problem.NoRoute, problem.ClientClosedRequest,
		problem.Internal, problem.UpstreamFailed, problem.HTTPVersion, problem.Blocked, problem.UsageUnavailable,
		problem.BadUsageQuery,
	}
	for _, p := range problem.All() {
		hasCase := slices.ContainsFunc(tests, func(test refusalCase) bool { return test.wantProblem == p })
		if !hasCase && !slices.Contains(withoutSetting, p) {
			t.Errorf("no case provokes %s", p.Code)
		}
	}
}

// start runs the node of the case. Its middleware "reads" reads the body, and "hangs" waits until it is canceled.
func (c refusalCase) start(t *testing.T) (*harness.Node, *harness.Upstream) {
	upstream := harness.StartUpstream(t)
	config := nodetest.ConfigFile(c.sections+`
routes:
  - {path: "/*", methods: [GET], respond: {body: other}}
  - `+c.route, c.server)
	urls := strings.NewReplacer("${UPSTREAM}", upstream.URL, "${HTTP2_UPSTREAM}", "h2c://"+upstream.Addr)

	options := node.Options{
		Middleware: middleware.NewSet(middleware.Handlers{
			"reads": func(c fiber.Ctx) error { return c.Send(c.Body()) },
			"hangs": func(c fiber.Ctx) error {
				<-c.Context().Done()
				return c.Context().Err()
			},
		}),
	}
	if c.freezesClock {
		options.Now = testutil.NewClock(time.Now()).Now
	}
	return harness.StartWithOptions(t, urls.Replace(config), options), upstream
}

// checkLog waits for a line of the access log with the wanted status and error, and checks the limit that it names. No
// line of the access log may contain a planted secret.
func (c refusalCase) checkLog(t *testing.T, node *harness.Node) {
	status := ""
	if c.wantProblem != nil {
		status = fmt.Sprintf(`"status":%d`, c.wantProblem.Status)
	}
	_, line := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, node, `"bytes_out"`, status, c.wantError))

	wantDenied := c.wantLimitName != ""
	for field, want := range map[string]string{"limit_name": c.wantLimitName, "limit_key": c.wantLimitKey} {
		got, isSet := line[field].(string)
		if isSet != wantDenied || !regexp.MustCompile("^"+want+"$").MatchString(got) {
			t.Errorf("%s is %q, want %q: %v", field, got, want, line)
		}
	}
	if (line["limit"] == "denied") != wantDenied {
		t.Errorf("limit is %v, want denied: %t", line["limit"], wantDenied)
	}
	if secret := node.Log.Line(planted, `"bytes_out"`); secret != "" {
		t.Errorf("the log contains a secret: %s", secret)
	}
}

// checkSetting checks that GET /refusals has the full path of the setting that the log names.
func (c refusalCase) checkSetting(t *testing.T, node *harness.Node) {
	var refusals []refusal.Refusal
	node.AdminRequest("GET", "/refusals", "").JSON(t, &refusals)

	matches := func(r refusal.Refusal) bool {
		if c.wantNoSetting {
			return r.Setting == ""
		}
		return r.Setting != "" && strings.Contains(r.Cause, strings.TrimPrefix(r.Setting, "routes[1]."))
	}
	if !slices.ContainsFunc(refusals, matches) {
		t.Errorf("got the refusals %+v, want one with the setting that its cause names", refusals)
	}
}

// The log has a fingerprint instead of a header's value. An operator can tell callers apart by it, but nobody can
// compute the fingerprint of a guessed password, because each node has its own secret.
func TestFingerprintsOfHeaders(t *testing.T) {
	t.Parallel()
	config := nodetest.ConfigFile(`
routes: [{path: /x, respond: {body: ok}, rate_limit: {key_by: "header:Authorization", rate: 1, per: day}}]
`)
	node := harness.Start(t, config)
	otherNode := harness.Start(t, config)

	// fingerprint exceeds the limit, and returns the key that is logged for the refusal.
	requests := 0
	fingerprint := func(node *harness.Node, password string) any {
		requests++
		id := fmt.Sprint("request-", requests)
		node.Get("/x", "Authorization", nodetest.BasicAuth("ann", password))
		node.Get("/x", "Authorization", nodetest.BasicAuth("ann", password), "X-Request-ID", id)
		_, line := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, node, id))
		return line["limit_key"]
	}

	first := fingerprint(node, "right")

	if got := fingerprint(node, "right"); got != first {
		t.Errorf("the same password has the fingerprints %v and %v", first, got)
	}
	if got := fingerprint(node, "wrong"); got == first {
		t.Errorf("two passwords have the same fingerprint %v", got)
	}
	if got := fingerprint(otherNode, "right"); got == first {
		t.Errorf("two nodes compute the same fingerprint %v", got)
	}
}
