package cli_test

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Each of these commands used to succeed silently, without doing what was meant.
func TestCommandsThatWouldMissTheirTarget(t *testing.T) {
	t.Parallel()

	limited := func(name, limit string) string {
		return `path: /` + name + `, auth_required: true, upstream: "http://127.0.0.1:1", ` +
			`rate_limit: {name: ` + name + `, ` + limit + `}`
	}
	o := startOperator(t,
		limited("user", `key_by: user, quota: 10, per: month, number_from: "claim:quota"`),
		limited("address", `key_by: ip, rps: 1`),
		limited("all", `key_by: global, rps: 1`),
		limited("pair", `key_by: [user, "header:X-Team"], rps: 1`),
		limited("session", `key_by: "header:X-Session", rps: 1`),
		limited("permits", `key_by: ip, concurrency: 1`),
	)
	o.run("keys add acme --claim quota=50000", 0, `^\S+\n$`)

	f := func(command string, code int, pattern string) {
		t.Run(command, func(t *testing.T) { operator{o.Node, t}.run(command, code, pattern) })
	}

	f("revoke --user acme", 0, `warning: .*API key "acme" still works`)
	f("limits show user acme", 0, `warning: .*key:acme`)
	f("limits reset user acme", 0, `warning: .*key:acme`)
	f("limits show pair acme,a", 0, `warning: .*key:acme`)
	f("limits show user key:acne", 0, `warning: .*no API key "acne"`)
	f("limits reset user 192.0.2.1", 0, `warning: .*the limit "ip:`)
	f("limits reset address ann", 1, `key: must be an IP address .*got "ann"`)
	f("limits reset address 192.0.2.0/24", 1, `key: must be an IP address`)
	f("limits reset all ann", 1, `key: must be empty`)
	f("limits reset pair ann", 1, `key: must have 2 values`)
	f("limits reset session s3cret", 1, `key: must be hash:`)
	f("limits reset user ann --tokens 0", 2, `--tokens: must be positive`)
	f("keys update acme --claim quota=50k", 1, `claims.quota: must be a positive integer.*got "50k"`)
	f("keys add other --claim quota=0", 1, `claims.quota: must be a positive integer`)
	f("keys update acme --claim quota=", 0, `^updated acme\n$`)
	f("cache purge --tag a,b", 1, `neither spaces nor commas, got "a,b"`)

	o.Token = adminToken
	resp := o.AdminRequest("POST", "/limits/permits?key=127.0.0.1", `{"return": 1}`)
	if resp.Status != 400 {
		t.Errorf("a refund of permits: got %d %s, want 400", resp.Status, resp.Body)
	}
}

func TestAuditHasTheTokensThatWereRefunded(t *testing.T) {
	t.Parallel()

	o := startOperator(t, `path: /a, respond: {}, rate_limit: {name: q, key_by: ip, quota: 100, per: month, cost: 50}`)
	o.Get("/a")

	o.run("limits reset q 127.0.0.1 --tokens 500", 0, ` 0 +100 +100 `)
	o.run("audit", 0, ` 0 used, 50 refunded`)
}

func TestUserWithoutThePrefixOfAnIssuer(t *testing.T) {
	t.Parallel()

	config := harness.Config{
		Token:  adminToken,
		Routes: []string{`path: /a, auth_required: true, respond: {}, rate_limit: {name: q, key_by: user, rps: 1}`},
	}
	text := strings.Replace(config.YAML(), "jwt: {", `jwt: {user_prefix: "okta:", `, 1)
	o := operator{harness.Start(t, text), t}

	o.run("revoke --user ann", 1, `user: must begin with .*"okta:".*got "ann"`)
	o.run("revoke --user okta:ann", 0, `revoked user okta:ann`)
	o.run("revoke --user cert:ann", 0, `revoked user cert:ann`)
	o.run("limits show q ann", 0, `warning: .*"okta:"`)
}

func TestChangeOfKeyThatIsAlsoConfiguredWarns(t *testing.T) {
	t.Parallel()

	config := harness.Config{Token: adminToken, Routes: []string{`path: /a, auth_required: true, respond: {}`}}
	o := operator{harness.Start(t, config.YAML()), t}
	o.run("keys add shop", 0, `not durable`)

	config.More = `api_keys: [{name: shop, hash: "sha256:` + strings.Repeat("ab", 32) + `"}]`
	o.Replace(config.YAML())
	o.await("keys list", 0, `shop +config`)

	for _, command := range []string{"keys update shop --scope read", "keys rotate shop", "keys delete shop"} {
		o.run(command, 0, `warning: the configuration also has`)
	}
}

// In an incident, it is easy to paste the leaked credential instead of its name.
func TestCredentialIsNotRevokedAsAName(t *testing.T) {
	t.Parallel()

	const (
		key = "an-imported-key-of-a-customer"
		jwt = "eyJhbGciOiJIUzI1NiJ9.eyJqdGkiOiJqMSJ9.c2lnbmF0dXJl" // {"jti":"j1"}
	)
	config := harness.Config{
		Token:  adminToken,
		Routes: []string{`path: /a, auth_required: true, respond: {}`},
		More:   fmt.Sprintf(`api_keys: [{name: shop, hash: "sha256:%x"}]`, sha256.Sum256([]byte(key))),
	}
	o := operator{harness.Start(t, config.YAML()), t}

	for _, flag := range []string{"--jti", "--user"} {
		o.run("revoke "+flag+" "+jwt, 1, `got a whole JWT\n$`)
		o.run("revoke "+flag+" "+key, 1, `got an API key; delete the key by its name instead\n$`)
	}
	o.run("revocations list --json", 0, `^\[\]\n$`)
}

func TestRateOfUnknownCallerIsMarkedAsScaled(t *testing.T) {
	t.Parallel()

	o := startOperator(t, `path: /a, auth_required: true, respond: {}, `+
		`rate_limit: {name: r, key_by: user, rate: 10, per: day, cost: 5, strict: true, number_from: "claim:n"}`)
	o.Token = adminToken

	useKey := func(body string) {
		var created struct{ Key string }
		o.AdminRequest("POST", "/keys", body).JSON(t, &created)
		o.Get("/a", "X-API-Key", created.Key)
	}
	useKey(`{"name": "known", "claims": {"n": "100"}}`)
	useKey(`{"name": "unclear"}`) // looks like a caller that only another node has served

	o.run("limits show r key:known", 0, `^LIMIT`)
	o.run("limits reset r key:unclear --tokens 2", 0, `warning: .*shares of the configured burst of 10`)
	o.run("audit", 0, ` 3 used, 2 refunded, as shares of 10`)
}
