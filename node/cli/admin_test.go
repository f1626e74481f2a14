package cli_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const adminToken = "a-token-for-the-admin-port"

// operator runs commands for a node.
type operator struct {
	*harness.Node

	t *testing.T
}

// startOperator starts a node whose changes are durable.
func startOperator(t *testing.T, routes ...string) operator {
	t.Helper()
	config := harness.Config{Token: adminToken, Redis: harness.StartRedis(t).Addr, Routes: routes}
	node := harness.Start(t, config.YAML())
	harness.WaitForRedis(t, node)
	return operator{node, t}
}

func (o operator) env() []string {
	return []string{"GATEWAY_ADMIN=" + o.Admin, "ADMIN_TOKEN=" + adminToken}
}

func (o operator) run(command string, code int, pattern string) string {
	o.t.Helper()
	return expect(o.t, o.env(), code, pattern, strings.Fields(command)...)
}

// await repeats a command until it has this result.
func (o operator) await(command string, code int, pattern string) {
	o.t.Helper()
	testutil.Eventually(o.t, command+" prints "+pattern, func() bool {
		out := harness.Run(o.t, o.env(), strings.Fields(command)...)
		return out.Code == code && regexp.MustCompile(pattern).MatchString(out.Stdout)
	})
}

func (o operator) expectStatus(want int, token string) {
	o.t.Helper()
	if got := o.Get("/a", "Authorization", "Bearer "+token).Status; got != want {
		o.t.Errorf("got status %d, want %d", got, want)
	}
}

func TestKeys(t *testing.T) {
	t.Parallel()
	o := startOperator(t, `path: /a, auth_required: true, require: {scope: write}, respond: {}`)
	first := o.run("keys add shop --scope read --claim team=a --claim tier=b --expires 2099-01-31", 0, `^\S+\n$`)
	o.expectStatus(403, first)
	o.run("keys add shop", 1, `^error: API key "shop" already exists\n$`)
	o.run("keys update shop --expires 2000-01-01", 1, `^error: --expires: must be in the future`)
	o.run("keys update shop --scope read --scope write --claim team=", 0, `^updated shop\n$`)
	o.run("keys list", 0, `\nshop +admin +\S+ +2099-01-31T00:00:00Z +tier=b +read write\n`)
	o.run("keys update shop --expires 30d", 0, `^updated shop\n$`)
	o.run("keys update shop --expires never", 0, `^updated shop\n$`)
	o.run("keys list", 0, `\nshop +admin +\S+ +- +tier=b +read write\n`)
	second := o.run("keys rotate shop", 0, `^\S+\n$`)
	o.expectStatus(200, first)
	o.expectStatus(200, second)
	third := o.run("keys rotate shop --overlap 0s", 0, `^\S+\n$`)
	o.expectStatus(401, second)
	o.run("keys delete shop", 0, `^deleted shop\n$`)
	o.expectStatus(401, third)
	o.run("keys delete shop", 1, `^error: no API key "shop"\n$`)
	o.run("audit", 0, `delete_key +shop`)
}

// Repeating the command would not help, and a script with set -e would stop.
func TestChangeOnSingleNodeOnlyWarns(t *testing.T) {
	t.Parallel()
	o := operator{harness.Start(t, harness.Config{Token: adminToken, Routes: []string{`path: /a, auth_required: true, respond: {}`}}.YAML()), t}
	o.expectStatus(200, o.run("keys add shop", 0, `warning: .*not durable`))
	o.run("keys delete shop --json", 0, `"durable": false`)
	o.run("revoke --user ann", 0, `warning: .*not durable`)
	o.run("cache purge --all", 0, `warning: .*not durable`)
}

func TestChangeThatIsNotDurable(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	o := operator{harness.Start(t, harness.Config{Token: adminToken, Redis: redis.Addr}.YAML()), t}
	harness.WaitForRedis(t, o.Node)
	redis.Stop()
	o.run("revoke --user ann", 3, `warning: .*not durable`)
}

func TestLimits(t *testing.T) {
	t.Parallel()
	o := startOperator(t, `path: /a, auth_required: true, respond: {}, rate_limit: {name: slow, key_by: user, rate: 1, per: day, burst: 3, strict: true}`)
	token := harness.Token(t, "ann")
	for _, status := range []int{200, 200, 200, 429} {
		o.expectStatus(status, token)
	}
	o.run("limits list", 0, `\nslow +/a +user `)
	o.run("limits show slow ann", 0, `\nslow +ann +3 +3 +0 `)
	o.run("limits reset slow ann --tokens 1", 0, `\nslow +ann +2 +3 +1 `)
	o.run("limits reset slow ann", 0, `\nslow +ann +0 +3 +3 `)
	o.run("limits reset slow ann", 0, `\nslow +ann +0 +3 +3 `)
	o.expectStatus(200, token)
	o.run("limits show fast ann", 1, `^error: no limit "fast"; see gateway limits list\n$`)
	o.run("limits show slow", 1, `key: must be`)
}

func TestCapacityIsUnknownUntilTheFirstRequest(t *testing.T) {
	t.Parallel()
	o := startOperator(t, `path: /a, auth_required: true, respond: {}, `+
		`rate_limit: {name: own, key_by: user, quota: 3, per: month, strict: true, number_from: "claim:n"}`)
	o.run("limits show own ann", 0, `\nown +ann +0 +- +- `)
	o.expectStatus(200, harness.Token(t, "ann"))
	o.run("limits show own ann", 0, `\nown +ann +1 +3 +2 `)
	o.run("limits reset own ann", 0, `\nown +ann +0 +3 +3 `)
}

func TestBreakers(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	o := startOperator(t, fmt.Sprintf(`path: /a, upstream: %q`, upstream.URL))
	o.run("breakers open nope:1", 1, `^error: no backend "nope:1"; see gateway breakers list\n$`)
	o.run("breakers open "+upstream.Addr+" --for 0s", 1, `^error: --for \(in seconds\): must be between 1 and `)
	o.run("breakers open "+upstream.Addr+" --for 1h", 0, ` is open\n`)
	o.expectStatus(503, "")
	o.run("breakers list", 0, upstream.Addr+` +open .*:\d\d(Z|[+-]\d\d:\d\d)\n`)
	o.run("status", 1, `the breaker of \S+ is open`)
	o.run("breakers close "+upstream.Addr, 0, ` is closed\n`)
	o.expectStatus(200, "")
	o.run("breakers auto "+upstream.Addr, 0, ` is auto\n`)
	o.run("breakers list", 0, ` closed .*-\n`)
	o.run("status", 0, `^ok: `)
}

func TestPurge(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=3600")
		w.Header().Set("Cache-Tag", "two")
	})
	o := startOperator(t, fmt.Sprintf(`path: /a, upstream: %q, cache: {}`, upstream.URL))
	for _, flags := range []string{"--path /a", "--route /a", "--tag one --tag two", "--all"} {
		testutil.Eventually(t, "the response is stored", func() bool {
			before := upstream.Count()
			o.Get("/a")
			return upstream.Count() == before
		})
		o.run("cache purge --json "+flags, 0, `"removed_here": 1`)
	}
}

func TestRevocations(t *testing.T) {
	t.Parallel()
	o := startOperator(t, `path: /a, auth_required: true, respond: {}`)
	now := time.Now().Unix() // revoking a user does not affect tokens issued in the same second
	token := harness.SignToken(t, "HS256", harness.Secret, map[string]any{
		"iss": "api-gateway",
		"sub": "ann",
		"jti": "one",
		"iat": now - 60,
		"exp": now + 3600,
	})
	for _, flag := range []string{"--jti one", "--user ann"} {
		o.run("revoke "+flag, 0, "^revoked "+flag[2:])
		o.expectStatus(401, token)
		o.run("revocations list", 0, strings.Fields(flag)[1])
		o.run("revocations delete "+flag, 0, `^deleted`)
		o.expectStatus(200, token)
	}
}

func TestReports(t *testing.T) {
	t.Parallel()
	o := startOperator(t, `path: /a, respond: {}`)
	o.run("whoami", 0, `\n\S+ +admin\n`)
	o.run("config", 0, `path: /a\n`)
	o.run("config", 0, `max_body_bytes: 4194304\n`)
	o.run("get /debug/pprof/goroutine?debug=1", 0, `^goroutine profile`)
	o.run("get /missing", 1, `(?i)not found`)
	for _, command := range []string{
		"status", "events", "audit", "config", "whoami", "keys list", "limits list", "breakers list", "revocations list",
		"refusals", "version", "keys generate a", "admins generate a", "token a --config " + o.File,
	} {
		if out := o.run(command+" --json", 0, `^[\[{]`); !json.Valid([]byte(out)) {
			t.Errorf("%s: got %s, want JSON", command, out)
		}
	}
	expect(t, nil, 1, `needs an admin token; set ADMIN_TOKEN`, "status", "--admin", o.Admin)
	expect(t, []string{"ADMIN_TOKEN_FILE=/missing"}, 1, `ADMIN_TOKEN_FILE must name a readable file`, "status")
	expect(t, []string{"ADMIN_TOKEN=wrong"}, 1, `does not accept the token in ADMIN_TOKEN`, "status", "--admin", o.Admin)
}

func TestStatusNamesWhatIsDegraded(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	redis := harness.StartRedis(t)
	nodes := harness.StartProcesses(t, 2, harness.Config{
		Token: adminToken,
		Redis: redis.Addr,
		Routes: []string{
			fmt.Sprintf(`path: /a, upstream: %q, health_check: {path: /health, interval_ms: 500, timeout_ms: 500}`, upstream.URL),
		},
	})
	o := operator{nodes[0], t}
	o.await("status", 0, `^ok: 2 nodes, 1 route\n`)
	nodes[1].Kill()
	upstream.Stop()
	redis.Stop()
	o.Replace("routes: 5")
	o.await("status", 1, `^degraded:\n  node \S+ is lost.*\n  no Redis on node \S+, .*`+redis.Addr+`.*refused\n`+
		`  the reload has failed on node \S+: routes\S*: must be .* \(line 1\)\n`+
		`  backend \S+ fails its health check \(route \S+\): .*refused\n\nNODE .*\n.* rejected `)
	o.await("status --json", 1, `"problems": \[\s+\{\s+"kind": "node"`)
	o.await("events", 0, ` node +\S+ `)
}

func TestRefusalsOfAnotherMember(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 2, harness.Config{
		Token: adminToken,
		Routes: []string{
			`path: "/a/*", auth_required: true, respond: {}`, `path: /gone, respond: {status: 410}`,
		},
	})
	for range 6 {
		nodes[1].Get("/gone")
		nodes[1].Get("/a/0123456789abcdef0123456789?token=secret")
	}
	o := operator{nodes[0], t}
	o.await("refusals", 0,
		`CAUSE\n\S+ +[56] +401 +127.0.0.1 +authentication is required +GET \S+/a/\*\*\* +routes\[0\].auth_required +no credentials.*\n$`)
	o.await("status", 0, `^ok: 2 nodes, 2 routes\nnote: route /a/\* answers 6 of 6 requests with 4xx: 401 no credentials.*\n\n`)
	o.run("get /routes/0", 0, `"auth_required": true`)
	o.run("get /routes/2", 1, `^error: index: `)
}

func TestAdminPortWithPrivateCertificateAuthority(t *testing.T) {
	t.Parallel()
	private := httptest.NewTLSServer(http.NotFoundHandler())
	defer private.Close()

	expect(t, nil, 1, "cannot reach .*SSL_CERT_FILE", "status", "--admin", private.URL)
}
