package cli_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestAPIKeyIsAddedUpdatedRotatedAndDeleted(t *testing.T) {
	t.Parallel()
	admin := startOperator(t, `
routes:
  - {path: /a, auth_required: true, require: {scope: write}, respond: {}}
`)

	// The new key is valid, but lacks the scope write.
	first := admin.succeeds("keys add shop --scope read --claim team=a --claim tier=b --expires 2099-01-31", onlyAKey)
	admin.expectStatusWith(403, first)
	admin.fails("keys add shop", `^error: API key "shop" already exists\n$`)

	// An update changes only what it names. An empty value removes a claim.
	admin.fails("keys update shop --expires 2000-01-01", `^error: --expires: must be in the future`)
	admin.succeeds("keys update shop --scope read --scope write --claim team=", `^updated shop\n$`)
	// The row ends with the expiry, the claims and the scopes.
	admin.succeeds("keys list", `\nshop +admin +\S+ +2099-01-31T00:00:00Z +tier=b +read write\n`)
	// An expiry can also be a duration, or be removed, which the list shows as a dash.
	admin.succeeds("keys update shop --expires 30d", `^updated shop\n$`)
	admin.succeeds("keys update shop --expires never", `^updated shop\n$`)
	admin.succeeds("keys list", `\nshop +admin +\S+ +- +tier=b +read write\n`)

	// After a rotation, the old key keeps working for the overlap, which is an hour by default.
	second := admin.succeeds("keys rotate shop", onlyAKey)
	admin.expectStatusWith(200, first)
	admin.expectStatusWith(200, second)
	third := admin.succeeds("keys rotate shop --overlap 0s", onlyAKey)
	admin.expectStatusWith(401, second)

	admin.succeeds("keys delete shop", `^deleted shop\n$`)
	admin.expectStatusWith(401, third)
	admin.fails("keys delete shop", `^error: no API key "shop"\n$`)
	admin.succeeds("audit", `delete_key +shop`)
}

func TestChangeOnSingleNodeIsDurable(t *testing.T) {
	t.Parallel()
	admin := startOperatorWithoutRedis(t, protectedRoute)

	key := admin.succeeds("keys add shop", onlyAKey)
	admin.expectStatusWith(200, key)
	admin.succeeds("keys delete shop --json", `"durable": true`)
	admin.succeeds("revoke --user ann", `^revoked user ann\n$`)
	admin.succeeds("cache purge --all", `^purged everything\n$`)
}

// Here, repeating the command helps once Redis is back, so a script must be able to notice.
func TestChangeWhileRedisIsDownIsAPartialSuccess(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	admin := operator{harness.Start(t, harness.Config{Token: adminToken, Redis: redis.Addr}.YAML()), t}
	harness.WaitForRedis(t, admin.Node)
	redis.Stop()

	admin.run("revoke --user ann", exitPartial, `warning: .*not durable`)
}

func TestOperatorShowsAndResetsALimit(t *testing.T) {
	t.Parallel()
	admin := startOperator(t, `
routes:
  - path: /a
    auth_required: true
    respond: {}
    rate_limit: {name: slow, key_by: user, rate: 1, per: day, burst: 3, strict: true}
`)
	token := harness.Token(t, "ann")
	// Ann uses up her burst of 3.
	for _, status := range []int{200, 200, 200, 429} {
		admin.expectStatusWith(status, token)
	}
	admin.succeeds("limits list", `\nslow +/a +user `)

	// The numbers in a row are what Ann has used, her capacity, and what remains.
	admin.succeeds("limits show slow ann", `\nslow +ann +3 +3 +0 `)
	// A reset refunds some tokens, or all. With nothing left to refund, it changes nothing.
	admin.succeeds("limits reset slow ann --tokens 1", `\nslow +ann +2 +3 +1 `)
	admin.succeeds("limits reset slow ann", `\nslow +ann +0 +3 +3 `)
	admin.succeeds("limits reset slow ann", `\nslow +ann +0 +3 +3 `)
	admin.expectStatusWith(200, token)

	admin.fails("limits show fast ann", `^error: no limit "fast"; see gateway limits list\n$`)
	admin.fails("limits show slow", `key: must be`) // the limit counts by user, and none is named
}

// The number comes from a claim of the caller, so the node learns it only with a token.
func TestCapacityIsUnknownUntilTheFirstRequest(t *testing.T) {
	t.Parallel()
	admin := startOperator(t, `
routes:
  - path: /a
    auth_required: true
    respond: {}
    rate_limit: {name: own, key_by: user, quota: 3, per: month, strict: true, number_from: "claim:n"}
`)

	// The numbers in a row are what Ann has used, her capacity, and what remains.
	admin.succeeds("limits show own ann", `\nown +ann +0 +- +- `)

	// Her token lacks the claim, so she gets the configured 3.
	admin.expectStatusWith(200, harness.Token(t, "ann"))
	admin.succeeds("limits show own ann", `\nown +ann +1 +3 +2 `)
	admin.succeeds("limits reset own ann", `\nown +ann +0 +3 +3 `)
}

func TestOperatorOverridesABreaker(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	admin := startOperator(t, `routes: [{path: /a, upstream: "`+upstream.URL+`"}]`)

	admin.fails("breakers open nope:1", `^error: no backend "nope:1"; see gateway breakers list\n$`)
	admin.fails("breakers open "+upstream.Addr+" --for 0s", `^error: --for \(in seconds\): must be between 1 and `)

	admin.succeeds("breakers open "+upstream.Addr+" --for 1h", ` is open\n`)
	admin.expectStatusWith(503, "")
	admin.succeeds("breakers list", upstream.Addr+` +open .*:\d\d(Z|[+-]\d\d:\d\d)\n`) // until when
	admin.fails("status", `the breaker of \S+ is open`)

	admin.succeeds("breakers close "+upstream.Addr, ` is closed\n`)
	admin.expectStatusWith(200, "")

	admin.succeeds("breakers auto "+upstream.Addr, ` is auto\n`)
	// The dash in the last column means that there is no override.
	admin.succeeds("breakers list", ` closed .*-\n`)
	admin.succeeds("status", `^ok: `)
}

func TestEachKindOfPurgeRemovesAStoredResponse(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=3600")
		w.Header().Set("Cache-Tag", "two")
	})
	admin := startOperator(t, `routes: [{path: /a, upstream: "`+upstream.URL+`", cache: {}}]`)

	// A route without a name is called by its path. Of several tags, the response needs only one.
	for _, flags := range []string{"--path /a", "--route /a", "--tag one --tag two", "--all"} {
		testutil.Eventually(t, "the response is stored", func() bool {
			before := upstream.Count()
			admin.Get("/a")
			return upstream.Count() == before
		})

		admin.succeeds("cache purge --json "+flags, `"removed_here": 1`)
	}
}

func TestRevokedTokenFailsUntilTheRevocationIsDeleted(t *testing.T) {
	t.Parallel()
	admin := startOperator(t, protectedRoute)
	now := time.Now().Unix() // revoking a user does not affect tokens issued in the same second
	token := harness.SignToken(t, "HS256", harness.Secret, map[string]any{
		"iss": "api-gateway",
		"sub": "ann",
		"jti": "one",
		"iat": now - 60,
		"exp": now + 3600,
	})

	for kind, value := range map[string]string{"jti": "one", "user": "ann"} {
		flag := "--" + kind + " " + value

		admin.succeeds("revoke "+flag, "^revoked "+kind+" "+value)
		admin.expectStatusWith(401, token)
		admin.succeeds("revocations list", value)

		admin.succeeds("revocations delete "+flag, `^deleted`)
		admin.expectStatusWith(200, token)
	}
}

func TestReportsAreTextOrJSON(t *testing.T) {
	t.Parallel()
	admin := startOperator(t, `routes: [{path: /a, respond: {}}]`)

	admin.succeeds("whoami", `\n\S+ +admin\n`) // the second column is the role
	admin.succeeds("config", `path: /a\n`)
	admin.succeeds("config", `max_body_bytes: 4194304\n`) // a default that the file does not have
	admin.succeeds("get /debug/pprof/goroutine?debug=1", `^goroutine profile`)
	admin.fails("get /missing", `(?i)not found`)

	for _, command := range []string{
		"status", "events", "audit", "config", "whoami", "keys list", "limits list", "breakers list",
		"revocations list", "refusals", "version", "keys generate a", "admins generate a",
		"token a --config " + admin.File,
	} {
		if out := admin.succeeds(command+" --json", `^[\[{]`); !json.Valid([]byte(out)) {
			t.Errorf("%s: got %s, want JSON", command, out)
		}
	}
}

func TestMissingOrWrongAdminTokenIsExplained(t *testing.T) {
	t.Parallel()
	address := startOperatorWithoutRedis(t, protectedRoute).Admin

	expectOutput(t, exitFailure, `needs an admin token; set ADMIN_TOKEN`, "status", "--admin", address)
	expectOutputWithEnv(t, []string{"ADMIN_TOKEN_FILE=/missing"}, exitFailure,
		`ADMIN_TOKEN_FILE must name a readable file`, "status")
	expectOutputWithEnv(t, []string{"ADMIN_TOKEN=wrong"}, exitFailure, `does not accept the token in ADMIN_TOKEN`,
		"status", "--admin", address)
}

func TestStatusNamesWhatIsDegraded(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	redis := harness.StartRedis(t)
	nodes := harness.StartProcesses(t, 2, harness.Config{
		Token:    adminToken,
		Redis:    redis.Addr,
		Upstream: upstream.URL,
		Sections: `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    health_check: {path: /health, interval_ms: 500, timeout_ms: 500}
`,
	})
	admin := operator{nodes[0], t}
	admin.await("status", exitOK, `^ok: 2 nodes, 1 route\n`)

	// Four things break at once: a node, the upstream, Redis and the configuration, whose file becomes invalid.
	nodes[1].Kill()
	upstream.Stop()
	redis.Stop()
	admin.Replace("routes: 5")

	admin.await("status", exitFailure, `^degraded:\n`+
		`  node \S+ is lost.*\n`+
		`  no Redis on node \S+, .*`+redis.Addr+`.*refused\n`+
		`  the reload has failed on node \S+: routes\S*: must be .* \(line 1\)\n`+
		`  backend \S+ fails its health check \(route \S+\): .*refused\n`+
		maybeShortOfCPU+`\nNODE .*\n.* rejected `)
	admin.await("status --json", exitFailure, `"problems": \[\s+\{\s+"kind": "node"`)
	admin.await("events", exitOK, ` node +\S+ `)
}

func TestOperatorSeesTheRefusalsOfAnotherMember(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 2, harness.Config{
		Token: adminToken,
		Sections: `
routes:
  - {path: "/a/*", auth_required: true, respond: {}}
  - {path: /gone, respond: {status: 410}}
`,
	})

	// A configured 410 is no refusal. The other path looks like a secret, because a segment has digits and at least 16
	// characters, so it is masked. A route needs 5 errors (minRouteErrors) to get a note in the status.
	for range 6 {
		nodes[1].Get("/gone")
		nodes[1].Get("/a/0123456789abcdef0123456789?token=secret")
	}

	admin := operator{nodes[0], t}
	// A node samples 5 refusals of a kind in each second (maxPerKind). It has all 6 only if a new second has begun.
	admin.await("refusals", exitOK, `CAUSE\n\S+ +[56] +401 +127.0.0.1 +authentication is required `+
		`+GET \S+/a/\*\*\* +routes\[0\].auth_required +no credentials.*\n$`)
	admin.await("status", exitOK, `^ok: 2 nodes, 2 routes\n`+
		`note: route /a/\* answers 6 of 6 requests with 4xx: 401 no credentials.*\n`+maybeShortOfCPU+`\n`)

	// A refusal names its route by an index, under which the operator can look it up.
	admin.succeeds("get /routes/0", `"auth_required": true`)
	admin.fails("get /routes/2", `^error: index: `) // there are only 0 and 1
}

func TestUnknownCertificateAuthorityOfTheAdminPortSaysWhatToSet(t *testing.T) {
	t.Parallel()
	private := httptest.NewTLSServer(http.NotFoundHandler()) // its certificate is not among the system's roots
	defer private.Close()

	expectOutput(t, exitFailure, "cannot reach .*SSL_CERT_FILE", "status", "--admin", private.URL)
}

// maybeShortOfCPU matches the last note of gateway status on a busy machine, and nothing on a quiet one.
const maybeShortOfCPU = `(note: .* short of CPU.*\n)?`
