package cli_test

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func TestBlockOfAClaim(t *testing.T) {
	t.Parallel()
	admin, key := startSeller(t)
	const blocked = `claim org=acme: blocked` + untilAndBy

	admin.succeeds("blocks add --claim org=acme --for 7d", `^`+blocked+`\n$`)
	admin.expectStatusWith(403, key)
	admin.expectStatusWith(403, admin.succeeds("keys add later --claim org=acme", anyOutput))
	admin.expectStatusWith(200, admin.succeeds("keys add other --claim org=beta", anyOutput))

	// Each report names the block. calls counts by org, and search by user.
	admin.succeeds("blocks list", `\n- +org=acme +- +\S+ +admin.token\n$`)
	admin.succeeds("blocks list --json", `"claim": "org",\s+"value": "acme"`)
	admin.succeeds("limits show calls acme", blocked)
	admin.succeeds("limits show calls key:shop", blocked)
	admin.succeeds("limits show search key:shop", blocked)
	admin.succeeds("route GET /a --claim org=acme --admin "+admin.Admin, `claim org=acme is blocked`+untilAndBy)
	admin.await("refusals", exitOK, `claim org=acme is blocked`+untilAndBy)
	if usage := admin.succeeds("limits show search acme", anyOutput); strings.Contains(usage, "blocked") {
		t.Errorf("a user who is called acme is shown as blocked: %s", usage)
	}

	// A single key cannot be exempted.
	admin.fails("blocks delete --user key:shop", `nothing is set .*; the key's claim org=acme is still blocked`)

	admin.succeeds("blocks delete --claim org=acme", `^ended the block of claim org=acme\n$`)
	admin.expectStatusWith(200, key)
	admin.succeeds("audit", `(?s)delete_block +claim org=acme.*add_block +claim org=acme`)
}

func TestBlockedValueCanHaveSpacesAndEqualsSigns(t *testing.T) {
	t.Parallel()
	admin, _ := startSeller(t)
	const claim = "org=Acme Inc=="
	key := harness.Run(t, admin.env(), "keys", "add", "inc", "--claim", claim).Stdout

	expectOutputWithEnv(t, admin.env(), exitOK, `^claim org="Acme Inc==": blocked`,
		"blocks", "add", "--claim", claim, "--for", "1h")

	admin.expectStatusWith(403, strings.TrimSpace(key))
}

func TestMistakesInBlocksOfClaims(t *testing.T) {
	t.Parallel()
	admin, key := startSeller(t)
	const add = "blocks add --for 1h --claim "

	// These are errors, and block nobody.
	for _, claim := range []string{"acme", "org=", "=acme"} {
		admin.run(add+claim, exitUsage, `must be NAME=VALUE, such as org=acme`)
	}
	admin.run(add+"org=acme --claim plan=pro", exitUsage, `must be given once`)
	admin.run(add+"org=acme --user ann", exitUsage, `claim user`)
	admin.fails(add+"org="+key, `value: .* got an API key`)
	admin.fails(add+"org="+strings.Repeat("a", 513), `value: must have at most 512 bytes`)
	admin.fails(add+strings.Repeat("a", 513)+"=acme", `claim: must have at most 512 bytes`)
	admin.fails(add+"exp=1800000000", `got the timestamp exp`)
	admin.fails("blocks delete --claim org=acme", `nothing is set for claim org=acme`)
	admin.succeeds("blocks list --json", `^\[\]\n$`)

	// These are valid, but probably not what was meant.
	admin.succeeds(add+"claim:org=acme", `warning: .* write only the name`)
	admin.succeeds(add+"org=acme*", `warning: there are no wildcards`)
	admin.succeeds(add+"org=acme,beta", `warning: .* add a block for each`)
	admin.succeeds("blocks add --for 1h --user acme", `warning: .* use --claim org=acme`)
	expectOutputWithEnv(t, admin.env(), exitOK, `warning: .* begins or ends with a space`,
		"blocks", "add", "--claim", "org = acme", "--for", "1h")
}
