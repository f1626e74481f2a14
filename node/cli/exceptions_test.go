package cli_test

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// untilAndBy matches the expiry and the author of a block or an override.
const untilAndBy = ` until \d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ, set by admin.token`

// startSeller starts a node whose route /a has three limits. calls allows each org one request a month, which costs its
// whole quota of 2. search allows each user 10 a day. login counts the failed logins of each address. It also returns
// the secret of the API key shop, whose org is acme.
//
// A row of "limits show" has the limit, the key, what is used, the capacity, and what remains. The global limit is
// called all, the plan pro has a rate of its own in search, and 10.1.0.0/16 are trusted proxies.
func startSeller(t *testing.T) (_ operator, key string) {
	t.Helper()
	return startSellerWith(t, harness.StartRedis(t))
}

// startSellerWith is startSeller for a test that stops Redis.
func startSellerWith(t *testing.T, redis *harness.Redis) (_ operator, key string) {
	t.Helper()
	config := harness.Config{
		Token:    adminToken,
		Redis:    redis.Addr,
		Server:   "drain_delay_ms: 0, trusted_proxies: [10.1.0.0/16]",
		Upstream: harness.StartUpstream(t).URL,
		Sections: `
global_rate_limit: {name: all, rps: 1000}
plans: {default: [], pro: []}
routes:
  - path: /a
    auth_required: true
    upstream: "${UPSTREAM}"
    rate_limit:
      - {name: calls, key_by: "claim:org", quota: 2, per: month, cost: 2}
      - {name: search, key_by: user, rate: 10, per: day, by_plan: {pro: 50}, strict: true}
      - {name: login, rate: 5, per: day, cost_from: "status:401"}
`,
	}
	admin := operator{harness.Start(t, config.YAML()), t}
	harness.WaitForRedis(t, admin.Node)

	return admin, admin.succeeds("keys add shop --claim org=acme", anyOutput)
}

func TestOverrideGivesOneCallerAnotherNumber(t *testing.T) {
	t.Parallel()
	admin, key := startSeller(t)

	// One request costs 2, and so uses up the quota of acme. The commands help to find that name from the API key.
	admin.expectStatusWith(200, key)
	admin.succeeds("limits show calls key:shop", `\ncalls +acme +2 +2 +0 `)
	// Without key:, shop would be an org. And no API key is called typo.
	admin.succeeds("limits show calls shop",
		`warning: the API key "shop" is counted under its claim org, which is "acme"`)
	admin.succeeds("limits show calls key:typo", `warning: this node knows no API key "typo" with the claim org`)

	// An override of 4 allows one more request.
	admin.succeeds("limits set calls acme 4", `^calls acme: 4`+untilAndBy+`\n$`)
	admin.succeeds("limits show calls acme", `\ncalls +acme +2 +4 +2 .*\n\noverride: 4`+untilAndBy)
	admin.expectStatusWith(200, key)
	admin.expectStatusWith(429, key)
	admin.await("refusals", exitOK, `override is 4`+untilAndBy)

	// A rate needs a duration, and a second override replaces the first.
	admin.succeeds("limits set search key:shop 20 --for 2h", `^search key:shop: 20`+untilAndBy+`\n$`)
	admin.succeeds("limits show search key:shop", `\nsearch +key:shop +0 +20 +20 `)
	admin.succeeds("limits set search key:shop unlimited --for 1h", `warning: this replaces "20`+untilAndBy)
	admin.succeeds("limits overrides", `\ncalls +acme +4 +\S+ +admin.token +in effect\nsearch +key:shop +unlimited `)
	admin.succeeds("route GET /a --admin "+admin.Admin+" -H X-API-Key:"+key,
		`override is 4`+untilAndBy+`\n.*override is unlimited`+untilAndBy)

	// The configured numbers return, such as the 10 of search. The last reset refunds the two admitted requests, at 2
	// each.
	admin.succeeds("limits unset search key:shop", `^ended the override of search key:shop\n$`)
	admin.succeeds("limits show search key:shop", `\nsearch +key:shop +0 +10 +10 `)
	// name:calls is the ID of the limit calls. Commands accept both.
	admin.succeeds("limits unset name:calls acme", `^ended the override of calls acme\n$`)
	admin.succeeds("audit", `(?s)delete_override +calls acme.*set_override +calls acme`)

	admin.succeeds("limits reset calls acme", `warning: this has lowered the caller's bill by 4; .* gateway limits set`)
}

// An org may be called key:shop. Commands for it must not affect acme, which is the org of the API key shop.
func TestOrgNamedLikeAPIKey(t *testing.T) {
	t.Parallel()
	admin, key := startSeller(t)
	// Each of the two orgs sends one request, which costs 2.
	admin.expectStatusWith(200, key)
	admin.expectStatusWith(200, admin.succeeds("keys add other --claim org=key:shop", anyOutput))
	admin.succeeds("limits set calls acme 4", anyOutput)

	// These commands are about the org key:shop. The reset refunds its 2, and its override makes the capacity 6.
	admin.succeeds("limits set calls key:shop 6", `^calls key:shop: 6`)
	admin.succeeds("limits reset calls key:shop", `\ncalls +key:shop +0 +6 +6 `)
	admin.succeeds("limits unset calls key:shop", `^ended the override of calls key:shop\n$`)

	// acme still has its usage of 2, and its override of 4.
	admin.succeeds("limits show calls acme", `\ncalls +acme +2 +4 +2 `)
}

// The limit counts by org, so a change for key:shop would have no effect. The command says which name to use.
func TestAPIKeyInsteadOfItsClaim(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	admin, key := startSellerWith(t, redis)
	admin.expectStatusWith(200, key)

	const useClaim = `must be a value of the claim org, got the API key "key:shop", whose org is "acme"`
	admin.fails("limits reset calls key:shop", useClaim)
	admin.fails("limits set calls key:shop 4", useClaim)
	admin.fails("limits unset calls key:shop", `nothing is set for calls key:shop`)

	// It does so without Redis too.
	redis.Stop()
	admin.fails("limits set calls key:shop 4", useClaim)
	admin.succeeds("limits overrides --json", `^\[\]\n$`)
	admin.run("limits set calls acme 4", exitPartial, `^calls acme: 4`) // in effect, but not durable
}

func TestBlocksOfUsersAndNetworks(t *testing.T) {
	t.Parallel()
	admin, key := startSeller(t)

	admin.succeeds("blocks add --user key:shop --for 7d", `^user key:shop: blocked`+untilAndBy+`\n$`)
	admin.expectStatusWith(403, key)
	admin.succeeds("limits show calls key:shop", `\nuser key:shop: blocked`+untilAndBy)
	admin.await("refusals", exitOK, `user key:shop is blocked`+untilAndBy)

	admin.succeeds("blocks add --address 203.0.113.0/24 --for 1h", `^address 203.0.113.0/24: blocked`+untilAndBy+`\n$`)
	admin.succeeds("route GET /a --ip 203.0.113.9 --admin "+admin.Admin, `address 203.0.113.0/24 is blocked`+untilAndBy)
	// The limit login counts by address, so its report names the block of that address.
	admin.succeeds("limits show login 203.0.113.9", `\naddress 203.0.113.0/24: blocked`+untilAndBy)
	admin.succeeds("blocks list", `\nkey:shop +- +- +\S+ +admin.token\n- +- +203.0.113.0/24 +\S+ +admin.token\n$`)

	// Ending the block of an address does not help while its network is blocked.
	const wider = `the wider network 203.0.113.0/24 is still blocked`
	admin.fails("blocks delete --address 203.0.113.9", `nothing is set for address 203.0.113.9/32; `+wider)
	admin.succeeds("blocks add --address 203.0.113.9 --for 1h", anyOutput)
	admin.succeeds("blocks delete --address 203.0.113.9", `warning: `+wider)

	admin.succeeds("blocks delete --user key:shop", `^ended the block of user key:shop\n$`)
	admin.expectStatusWith(200, key)

	// Blocks of addresses are only logged. Thousands of them must not evict the other changes from the audit list.
	nodetest.WaitForLog(t, admin.Node, `"action":"add_block"`, "203.0.113.0/24")
	if audit := admin.succeeds("audit", `add_block +user key:shop`); strings.Contains(audit, "203.0.113") {
		t.Errorf("the shared list has an address: %s", audit)
	}
}

func TestMistakesInBlocks(t *testing.T) {
	t.Parallel()
	admin, key := startSeller(t)

	// These are errors, and block nobody.
	admin.run("blocks add --user ann", exitUsage, `"for"`) // --for is required
	// At most 366 days.
	admin.fails("blocks add --user ann --for 367d", `--for \(in seconds\): must be between 1 and 31622400`)
	// One bit wider than the widest networks that can be blocked.
	admin.fails("blocks add --for 1h --address 8.0.0.0/7", `no wider than /8`)
	admin.fails("blocks add --for 1h --address 2001::/23", `/24 for IPv6`)
	// Contains the proxies' 10.1.0.0/16.
	admin.fails("blocks add --for 1h --address 10.0.0.0/8", `must not overlap server.trusted_proxies`)
	admin.fails("blocks add --for 1h --address example.com", `must be an address or a CIDR`)
	admin.fails("blocks add --for 1h --user "+key, `got an API key`)
	admin.fails("blocks add --for 1h --user "+harness.Token(t, "ann"), `got a whole JWT`)
	admin.fails("blocks add --for 1h --user "+strings.Repeat("a", 513), `at most 512 bytes`)
	admin.fails("blocks delete --user ann", `nothing is set for user ann`)
	admin.succeeds("blocks list --json", `^\[\]\n$`)

	// These are valid names of users, but probably not what was meant: shop is an API key, and acme is its org.
	admin.succeeds("blocks add --for 1h --user shop", `warning: .* the user key:shop`)
	admin.succeeds("blocks add --for 1h --user acme", `warning: API keys whose claim org is "acme" are not blocked`)
	admin.succeeds("blocks add --for 1h --user 192.0.2.1", `warning: .* not the address`)
	// Nor is a name a pattern. And sha256: begins what a report shows in place of a very long name.
	for _, command := range []string{"blocks add --for 1h", "revoke"} {
		admin.succeeds(command+" --user *@spam.example", `warning: there are no wildcards`)
		admin.succeeds(command+" --user sha256:wSywJKLlVRzKDgj86PHF4x", `warning: .* hashed or quoted`)
	}
}

func TestMistakesInOverrides(t *testing.T) {
	t.Parallel()
	admin, key := startSeller(t)

	// These are errors, and set nothing.
	admin.fails("limits set other acme 5", `no limit "other"`)
	admin.fails("limits set all acme 5 --for 1h", `all callers share this limit`) // the global limit
	admin.fails("limits set login 192.0.2.1 5 --for 1h", `must not count failed logins`)
	// name:search@pro is the ID under which search counts the plan pro. An override belongs to search itself.
	admin.fails("limits set name:search@pro ann 5 --for 1h", `without @pro`)
	// Unlike a quota, a rate has no period that could end the override.
	admin.fails("limits set search ann 5", `--for \(in seconds\): must be set`)
	admin.fails("limits set calls acme 5 --for 0s", `--for \(in seconds\): must be between`)
	// One request costs 2, and the largest quota is 100 billion.
	admin.fails("limits set calls acme 1", `from 2 to 100000000000, got 1\n`)
	admin.run("limits set calls acme many", exitUsage, `NUMBER: must be`)
	admin.fails("limits set calls "+key+" 5", `got an API key`)
	admin.fails("limits unset calls acme", `nothing is set for calls acme`)
	admin.succeeds("limits overrides --json", `^\[\]\n$`)

	// These are valid keys, but probably a typo, and a shortened name from a report.
	admin.succeeds("limits set calls acmee 5", `warning: "acmee" has used nothing`)
	admin.succeeds("limits set search eve_...hash:5d41402abc4b2a76 5 --for 1h", `warning: .* hashed or quoted`)
}
