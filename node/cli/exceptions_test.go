package cli_test

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// untilAndBy matches the end and the author of a block or an override.
const untilAndBy = ` until \d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ, set by admin.token`

// startSeller starts a node with each kind of limit. It also returns the secret of the API key shop, whose org is acme.
func startSeller(t *testing.T) (_ operator, key string) {
	t.Helper()
	return startSellerWith(t, harness.StartRedis(t))
}

func startSellerWith(t *testing.T, redis *harness.Redis) (_ operator, key string) {
	t.Helper()
	config := harness.Config{
		Token:  adminToken,
		Redis:  redis.Addr,
		Server: "drain_delay_ms: 0, trusted_proxies: [10.1.0.0/16]",
		Global: "name: all, rps: 1000",
		More:   "plans: {default: [], pro: []}",
		Routes: []string{`path: /a, auth_required: true, upstream: "` + harness.StartUpstream(t).URL + `", rate_limit: [
			{name: calls, key_by: "claim:org", quota: 2, per: month, cost: 2},
			{name: search, key_by: user, rate: 10, per: day, by_plan: {pro: 50}, strict: true},
			{name: login, rate: 5, per: day, cost_from: "status:401"}]`},
	}
	o := operator{harness.Start(t, config.YAML()), t}
	harness.WaitForRedis(t, o.Node)

	return o, strings.TrimSpace(o.run("keys add shop --claim org=acme", 0, ""))
}

func TestOverrides(t *testing.T) {
	t.Parallel()
	o, key := startSeller(t)
	o.expectStatus(200, key)
	o.run("limits show calls key:shop", 0, `\ncalls +acme +2 +2 +0 `)
	o.run("limits show calls shop", 0, `warning: the API key "shop" is counted under its claim org, which is "acme"`)
	o.run("limits show calls key:typo", 0, `warning: this node knows no API key "typo" with the claim org`)

	o.run("limits set calls acme 4", 0, `^calls acme: 4`+untilAndBy+`\n$`)
	o.run("limits show calls acme", 0, `\ncalls +acme +2 +4 +2 .*\n\noverride: 4`+untilAndBy)
	o.expectStatus(200, key)
	o.expectStatus(429, key)
	o.await("refusals", 0, `override is 4`+untilAndBy)

	o.run("limits set search key:shop 20 --for 2h", 0, `^search key:shop: 20`+untilAndBy+`\n$`)
	o.run("limits show search key:shop", 0, `\nsearch +key:shop +0 +20 +20 `)
	o.run("limits set search key:shop unlimited --for 1h", 0, `warning: this replaces "20`+untilAndBy)
	o.run("limits overrides", 0, `\ncalls +acme +4 +\S+ +admin.token +in effect\nsearch +key:shop +unlimited `)
	o.run("route GET /a --admin "+o.Admin+" -H X-API-Key:"+key, 0,
		`override is 4`+untilAndBy+`\n.*override is unlimited`+untilAndBy)

	o.run("limits unset search key:shop", 0, `^ended the override of search key:shop\n$`)
	o.run("limits show search key:shop", 0, `\nsearch +key:shop +0 +10 +10 `)
	o.run("limits unset name:calls acme", 0, `^ended the override of calls acme\n$`)
	o.run("audit", 0, `(?s)delete_override +calls acme.*set_override +calls acme`)
	o.run("limits reset calls acme", 0, `warning: this has lowered the caller's bill by 4; .* gateway limits set`)
}

func TestOrgNamedLikeAPIKey(t *testing.T) {
	t.Parallel()
	o, key := startSeller(t)
	o.expectStatus(200, key)
	o.expectStatus(200, strings.TrimSpace(o.run("keys add other --claim org=key:shop", 0, "")))
	o.run("limits set calls acme 4", 0, "")

	o.run("limits set calls key:shop 6", 0, `^calls key:shop: 6`)
	o.run("limits reset calls key:shop", 0, `\ncalls +key:shop +0 +6 +6 `)
	o.run("limits unset calls key:shop", 0, `^ended the override of calls key:shop\n$`)

	o.run("limits show calls acme", 0, `\ncalls +acme +2 +4 +2 `)
}

func TestAPIKeyInsteadOfItsClaim(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	o, key := startSellerWith(t, redis)
	o.expectStatus(200, key)

	const useClaim = `must be a value of the claim org, got the API key "key:shop", whose org is "acme"`
	o.run("limits reset calls key:shop", 1, useClaim)
	o.run("limits set calls key:shop 4", 1, useClaim)
	o.run("limits unset calls key:shop", 1, `nothing is set for calls key:shop`)

	redis.Stop()
	o.run("limits set calls key:shop 4", 1, useClaim)
	o.run("limits overrides --json", 0, `^\[\]\n$`)
	o.run("limits set calls acme 4", 3, `^calls acme: 4`) // in effect, but not durable
}

func TestBlocks(t *testing.T) {
	t.Parallel()
	o, key := startSeller(t)

	o.run("blocks add --user key:shop --for 7d", 0, `^user key:shop: blocked`+untilAndBy+`\n$`)
	o.expectStatus(403, key)
	o.run("limits show calls key:shop", 0, `\nuser key:shop: blocked`+untilAndBy)
	o.await("refusals", 0, `user key:shop is blocked`+untilAndBy)

	o.run("blocks add --address 203.0.113.0/24 --for 1h", 0, `^address 203.0.113.0/24: blocked`+untilAndBy+`\n$`)
	o.run("route GET /a --ip 203.0.113.9 --admin "+o.Admin, 0, `address 203.0.113.0/24 is blocked`+untilAndBy)
	o.run("limits show login 203.0.113.9", 0, `\naddress 203.0.113.0/24: blocked`+untilAndBy)
	o.run("blocks list", 0, `\nkey:shop +- +\S+ +admin.token\n- +203.0.113.0/24 +\S+ +admin.token\n$`)

	const wider = `the wider network 203.0.113.0/24 is still blocked`
	o.run("blocks delete --address 203.0.113.9", 1, `nothing is set for address 203.0.113.9/32; `+wider)
	o.run("blocks add --address 203.0.113.9 --for 1h", 0, "")
	o.run("blocks delete --address 203.0.113.9", 0, `warning: `+wider)

	o.run("blocks delete --user key:shop", 0, `^ended the block of user key:shop\n$`)
	o.expectStatus(200, key)

	// Thousands of addresses must not evict the other changes.
	nodetest.WaitForLog(t, o.Node, `"action":"add_block"`, "203.0.113.0/24")
	if audit := o.run("audit", 0, `add_block +user key:shop`); strings.Contains(audit, "203.0.113") {
		t.Errorf("the shared list has an address: %s", audit)
	}
}

func TestMistakesInBlocksAndOverrides(t *testing.T) {
	t.Parallel()
	o, key := startSeller(t)

	o.run("blocks add --user ann", 2, `"for"`)
	o.run("blocks add --user ann --for 367d", 1, `--for \(in seconds\): must be between 1 and 31622400`)
	o.run("blocks add --for 1h --address 8.0.0.0/7", 1, `no wider than /8`)
	o.run("blocks add --for 1h --address 2001::/23", 1, `/24 for IPv6`)
	o.run("blocks add --for 1h --address 10.0.0.0/8", 1, `must not overlap server.trusted_proxies`)
	o.run("blocks add --for 1h --address example.com", 1, `must be an address or a CIDR`)
	o.run("blocks add --for 1h --user "+key, 1, `got an API key`)
	o.run("blocks add --for 1h --user "+harness.Token(t, "ann"), 1, `got a whole JWT`)
	o.run("blocks add --for 1h --user "+strings.Repeat("a", 513), 1, `at most 512 bytes`)
	o.run("blocks delete --user ann", 1, `nothing is set for user ann`)
	o.run("blocks list --json", 0, `^\[\]\n$`)

	o.run("blocks add --for 1h --user shop", 0, `warning: .* the user key:shop`)
	o.run("blocks add --for 1h --user acme", 0, `warning: API keys whose claim org is "acme" are not blocked`)
	o.run("blocks add --for 1h --user 192.0.2.1", 0, `warning: .* not the address`)
	for _, command := range []string{"blocks add --for 1h", "revoke"} {
		o.run(command+" --user *@spam.example", 0, `warning: there are no wildcards`)
		o.run(command+" --user sha256:wSywJKLlVRzKDgj86PHF4x", 0, `warning: .* hashed or quoted`)
	}

	o.run("limits set other acme 5", 1, `no limit "other"`)
	o.run("limits set all acme 5 --for 1h", 1, `all callers share this limit`)
	o.run("limits set login 192.0.2.1 5 --for 1h", 1, `must not count failed logins`)
	o.run("limits set name:search@pro ann 5 --for 1h", 1, `without @pro`)
	o.run("limits set search ann 5", 1, `--for \(in seconds\): must be set`)
	o.run("limits set calls acme 5 --for 0s", 1, `--for \(in seconds\): must be between`)
	o.run("limits set calls acme 0", 1, `gateway blocks add`)
	o.run("limits set calls acme 1", 1, `from 2 to 100000000000, got 1\n`)
	o.run("limits set calls acme many", 2, `NUMBER: must be`)
	o.run("limits set calls "+key+" 5", 1, `got an API key`)
	o.run("limits unset calls acme", 1, `nothing is set for calls acme`)
	o.run("limits overrides --json", 0, `^\[\]\n$`)

	o.run("limits set calls acmee 5", 0, `warning: "acmee" has used nothing`)

	o.run("limits set search eve_...hash:5d41402abc4b2a76 5 --for 1h", 0, `warning: .* hashed or quoted`)
}
