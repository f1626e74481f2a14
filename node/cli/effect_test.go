package cli_test

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// Each of these commands used to succeed silently, without doing what was meant.
func TestCommandsThatWouldMissTheirTarget(t *testing.T) {
	t.Parallel()

	admin := startOperator(t, `
defaults: {auth_required: true, upstream: "http://127.0.0.1:1"}
routes:
  - {path: /user, rate_limit: {name: user, key_by: user, quota: 10, per: month, number_from: "claim:quota"}}
  - {path: /address, rate_limit: {name: address, key_by: ip, rps: 1}}
  - {path: /all, rate_limit: {name: all, key_by: global, rps: 1}}
  - {path: /pair, rate_limit: {name: pair, key_by: [user, "header:X-Team"], rps: 1}}
  - {path: /session, rate_limit: {name: session, key_by: "header:X-Session", rps: 1}}
  - {path: /permits, rate_limit: {name: permits, key_by: ip, concurrency: 1}}
`)
	admin.succeeds("keys add acme --claim quota=50000", onlyAKey)

	f := func(command string, wantCode int, pattern string) {
		t.Run(command, func(t *testing.T) { operator{admin.Node, t}.run(command, wantCode, pattern) })
	}

	// The user of the API key acme is key:acme. Another name is valid too, so it gets only a warning.
	f("revoke --user acme", exitOK, `warning: .*API key "acme" still works`)
	f("limits show user acme", exitOK, `warning: .*key:acme`)
	f("limits reset user acme", exitOK, `warning: .*key:acme`)
	f("limits show pair acme,a", exitOK, `warning: .*key:acme`)
	// A typo for acme.
	f("limits show user key:acne", exitOK, `warning: .*no API key "acne"`)
	// Every limit by user has a twin whose ID begins with "ip:". That one counts anonymous requests by address.
	f("limits reset user 192.0.2.1", exitOK, `warning: .*the limit "ip:`)

	// The limit cannot have such a key: address takes one address, all takes no key, and pair takes a user and a team.
	// The value of X-Session counts as a secret, so its key is a hash.
	f("limits reset address ann", exitFailure, `key: must be an IP address .*got "ann"`)
	f("limits reset address 192.0.2.0/24", exitFailure, `key: must be an IP address`)
	f("limits reset all ann", exitFailure, `key: must be empty`)
	f("limits reset pair ann", exitFailure, `key: must have 2 values`)
	f("limits reset session s3cret", exitFailure, `key: must be hash:`)

	// Values that would have no effect. The limit user takes its number from the claim quota.
	f("limits reset user ann --tokens 0", exitUsage, `--tokens: must be positive`)
	f("keys update acme --claim quota=50k", exitFailure, `claims.quota: must be a number.*got "50k"`)
	f("keys add other --claim quota=NaN", exitFailure, `claims.quota: must be a number`)
	f("keys update acme --claim quota=", exitOK, `^updated acme\n$`) // an empty value removes the claim
	f("cache purge --tag a,b", exitFailure, `neither spaces nor commas, got "a,b"`)

	// A concurrency limit counts requests in progress, so there is nothing to refund.
	admin.Token = adminToken // for AdminRequest
	resp := admin.AdminRequest("POST", "/limits/permits?key=127.0.0.1", `{"return": 1}`)
	if resp.Status != 400 {
		t.Errorf("a refund of permits: got %d %s, want 400", resp.Status, resp.Body)
	}
}

func TestAuditHasTheTokensThatWereRefunded(t *testing.T) {
	t.Parallel()

	admin := startOperator(t, `
routes:
  - {path: /a, respond: {}, rate_limit: {name: q, key_by: ip, quota: 100, per: month, cost: 50}}
`)
	admin.Get("/a")

	// Only the 50 tokens of that request can be refunded. The row has the used tokens, the capacity, and the rest.
	admin.succeeds("limits reset q 127.0.0.1 --tokens 500", ` 0 +100 +100 `)
	admin.succeeds("audit", ` 0 used, 50 refunded`)
}

// All users of the issuer begin with okta:, so a command for "ann" would affect nobody.
func TestUserWithoutThePrefixOfAnIssuer(t *testing.T) {
	t.Parallel()

	config := harness.Config{
		Token: adminToken,
		JWT:   `user_prefix: "okta:", secret: ` + harness.Secret,
		Sections: `
routes:
  - {path: /a, auth_required: true, respond: {}, rate_limit: {name: q, key_by: user, rps: 1}}
`,
	}
	admin := operator{harness.Start(t, config.YAML()), t}

	admin.fails("revoke --user ann", `user: must begin with .*"okta:".*got "ann"`)
	admin.succeeds("revoke --user okta:ann", `revoked user okta:ann`)
	admin.succeeds("revoke --user cert:ann", `revoked user cert:ann`) // a client certificate
	// Looking changes nothing, so it gets only a warning.
	admin.succeeds("limits show q ann", `warning: .*"okta:"`)
}

// A reload can add a key whose name an operator has already used. Commands change only the operator's key, so the one
// in the file keeps working.
func TestChangeOfKeyThatIsAlsoConfiguredWarns(t *testing.T) {
	t.Parallel()

	admin := startOperatorWithoutRedis(t, protectedRoute)
	admin.succeeds("keys add shop", onlyAKey)

	configuredKey := `api_keys: [{name: shop, hash: "sha256:` + strings.Repeat("ab", 32) + `"}]`
	admin.Replace(configWithoutRedis(protectedRoute + configuredKey))
	admin.await("keys list", exitOK, `shop +config`)

	for _, command := range []string{"keys update shop --scope read", "keys rotate shop", "keys delete shop"} {
		admin.succeeds(command, `warning: the configuration also has`)
	}
}

// In an incident, it is easy to paste the leaked credential instead of its name.
func TestCredentialIsNotRevokedAsAName(t *testing.T) {
	t.Parallel()

	const (
		key = "an-imported-key-of-a-customer"
		jwt = "eyJhbGciOiJIUzI1NiJ9.eyJqdGkiOiJqMSJ9.c2lnbmF0dXJl" // {"jti":"j1"}
	)
	admin := startOperatorWithoutRedis(t, protectedRoute+`api_keys: [{name: shop, hash: "`+nodetest.KeyHash(key)+`"}]`)

	for _, flag := range []string{"--jti", "--user"} {
		admin.fails("revoke "+flag+" "+jwt, `got a whole JWT\n$`)
		admin.fails("revoke "+flag+" "+key, `got an API key; delete the key by its name instead\n$`)
	}
	admin.succeeds("revocations list --json", `^\[\]\n$`)
}

// The rate comes from a claim. A node that does not know a caller's number scales to the configured one, and says so.
func TestRateOfUnknownCallerIsMarkedAsScaled(t *testing.T) {
	t.Parallel()

	admin := startOperator(t, `
routes:
  - path: /a
    auth_required: true
    respond: {}
    rate_limit: {name: r, key_by: user, rate: 10, per: day, cost: 5, strict: true, number_from: "claim:n"}
`)
	admin.Token = adminToken

	useKey := func(body string) {
		var created struct{ Key string }
		admin.AdminRequest("POST", "/keys", body).JSON(t, &created)
		admin.Get("/a", "X-API-Key", created.Key)
	}
	useKey(`{"name": "known", "claims": {"n": "100"}}`)
	useKey(`{"name": "unclear"}`) // looks like a caller that only another node has served

	// The node knows the number of the first caller, so it prints a table and no warning.
	known := harness.Run(t, admin.env(), "limits", "show", "r", "key:known")
	if known.Code != exitOK || !strings.HasPrefix(known.Stdout, "LIMIT") || known.Stderr != "" {
		t.Errorf("got %+v, want success, a table and no warning", known)
	}

	// The second gets the warning: its bucket has the configured size, which is the rate of 10.
	admin.succeeds("limits reset r key:unclear --tokens 2", `warning: .*shares of the configured burst of 10`)
	admin.succeeds("audit", ` 3 used, 2 refunded, as shares of 10`) // the request has cost 5
}
