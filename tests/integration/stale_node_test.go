package integration

import (
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// In these tests, an operator uses a stale node: one that has missed a change on another node. That other node's clock
// is ahead, so its older change would win if only timestamps decided.

// writeRoute responds 200 to a key with the scope "write", 403 to a key without it, and 401 to an unknown key.
const writeRoute = `
routes:
  - path: /private
    auth_required: true
    require: {scope: write}
    respond: {}
`

// addWriteKey adds a key with the scope "write", and returns its secret.
func addWriteKey(t *testing.T, node *harness.Node, name string) string {
	t.Helper()

	return addKey(t, node, `{"name": "`+name+`", "scope": "write"}`)
}

// startWithClockAhead starts a node whose clock is 25 seconds ahead.
func startWithClockAhead(t *testing.T, config harness.Config) *harness.Node {
	t.Helper()
	clock := testutil.NewRunningClock()
	clock.Set(time.Now().Add(25 * time.Second))
	return startNodeWithClock(t, config, clock)
}

// staleCase is a request to a node that has missed a change to the same key.
type staleCase struct {
	name         string // of the key
	missed       string // what has happened to the key on the other node: "add", "replace" or "patch"
	method, body string // of the request to the stale node

	wantInSplit   int // the status of that request if the node cannot catch up
	wantKeyStatus int // what the key gets from [writeRoute] once the request has taken effect
}

// staleCases delete a key, or take its scope away. A node that cannot catch up applies that to a key that it knows
// (202), and cannot say anything about one that it has never seen (503).
func staleCases() []staleCase {
	const readOnly = `{"scope": "read"}`
	return []staleCase{
		{name: "delete-replaced", missed: "replace", method: "DELETE", wantInSplit: 202, wantKeyStatus: 401},
		{
			name:          "patch-replaced",
			missed:        "replace",
			method:        "PATCH",
			body:          readOnly,
			wantInSplit:   202,
			wantKeyStatus: 403,
		},
		{name: "delete-added", missed: "add", method: "DELETE", wantInSplit: 503, wantKeyStatus: 401},
		{name: "patch-added", missed: "add", method: "PATCH", body: readOnly, wantInSplit: 503, wantKeyStatus: 403},
		{name: "patch-patched", missed: "patch", method: "PATCH", body: readOnly, wantInSplit: 202, wantKeyStatus: 403},
	}
}

// prepare adds the key that all nodes know, if there is one, and returns its secret.
func (c staleCase) prepare(t *testing.T, node *harness.Node) string {
	t.Helper()

	if c.missed == "add" {
		return ""
	}

	return addWriteKey(t, node, c.name)
}

// makeMissedChange makes the change that the stale node misses, and returns the secret that is valid afterwards. status
// is expected of its DELETE or PATCH.
func (c staleCase) makeMissedChange(t *testing.T, node *harness.Node, secret string, status int) string {
	t.Helper()

	switch c.missed {
	case "patch":
		expectAdmin(t, node, "PATCH /keys/"+c.name, `{"scope": "write more"}`, status)
		return secret
	case "replace":
		expectAdmin(t, node, "DELETE /keys/"+c.name, "", status)
	}

	return addWriteKey(t, node, c.name)
}

// A node that does not gossip reads Redis before it changes a key. So its change wins over the one that it has missed.
func TestKeyChangeThroughNodeThatSharesOnlyRedis(t *testing.T) {
	t.Parallel()

	for _, test := range staleCases() {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()

			config := nodeConfig(harness.StartRedis(t).Addr, writeRoute)
			ahead := startWithClockAhead(t, config)
			secret := test.prepare(t, ahead)

			// The second node loads the keys, and then misses a change.
			stale := startNode(t, config)
			expectAdmin(t, stale, "GET /keys", "", 200)
			secret = test.makeMissedChange(t, ahead, secret, 200)

			expectAdmin(t, stale, test.method+" /keys/"+test.name, test.body, 200)

			// A new node loads what both have stored.
			witness := startNode(t, config)
			expectAdmin(t, witness, "GET /keys", "", 200) // 200 means that it has loaded the keys
			witness.Get("/private", "X-API-Key", secret).CheckStatus(t, "the key", test.wantKeyStatus)
		})
	}
}

// Four nodes without Redis split into two halves. The stale half must not call a change of a key durable, because it
// may have missed another. After the split, repeating the request makes it take effect everywhere.
func TestKeyChangeInSplitWithoutRedis(t *testing.T) {
	t.Parallel()

	if testing.Short() {
		t.Skip("waits for the failure detection")
	}
	testutil.RequireLinux(t, "several loopback addresses")

	network := harness.StartTopology(t, 4, harness.Config{Token: adminToken, Sections: writeRoute})
	nodes := []*harness.Node{startWithClockAhead(t, network.Configs[0])}
	for _, config := range network.Configs[1:] {
		nodes = append(nodes, startNode(t, config))
	}
	harness.WaitForMembers(t, nodes)

	// Before the split, all nodes get the keys that the cases begin with.
	ahead := nodes[0]
	stale := nodes[2]
	secrets := map[string]string{}
	for _, test := range staleCases() {
		secrets[test.name] = test.prepare(t, ahead)
		if secrets[test.name] != "" {
			waitForKeyStatus(t, secrets[test.name], 200, nodes...)
		}
	}

	// Nodes 0 and 1 lose contact with nodes 2 and 3.
	gossip := network.Gossip
	heals := []func(){gossip.Cut(0, 2), gossip.Cut(0, 3), gossip.Cut(1, 2), gossip.Cut(1, 3)}
	harness.WaitForMembers(t, nodes[:2])
	harness.WaitForMembers(t, nodes[2:])

	for _, test := range staleCases() {
		known := secrets[test.name]
		secrets[test.name] = test.makeMissedChange(t, ahead, known, 202) // 202: not durable in this half either

		// The stale half issues no new secret. And repeating a request does not make it any more certain.
		expectAdmin(t, stale, "POST /keys/"+test.name+"/rotate", `{"overlap_s": 0}`, 503)
		for range 2 {
			expectAdmin(t, stale, test.method+" /keys/"+test.name, test.body, test.wantInSplit)
		}

		if known != "" { // the stale half applies the change to a key that it knows
			waitForKeyStatus(t, known, test.wantKeyStatus, nodes[2:]...)
		}
	}

	// The node cannot know whether the other half has this revocation, so it does not say 404.
	expectAdmin(t, stale, "DELETE /auth/revocations", `{"jti": "stolen"}`, 503)

	// This half makes a revocation durable, but the other half still accepts the token.
	var receipt struct{ Unconfirmed []string }
	stale.AdminRequest("POST", "/auth/revocations", `{"jti": "leaked"}`).JSON(t, &receipt)
	if len(receipt.Unconfirmed) != 2 {
		t.Errorf("got the unconfirmed nodes %v, want the two that are lost", receipt.Unconfirmed)
	}

	// After the split, the same requests become durable (200), and take effect on all nodes.
	for _, heal := range heals {
		heal()
	}
	harness.WaitForMembers(t, nodes)

	for _, test := range staleCases() {
		testutil.Eventually(t, test.name+" is durable", func() bool {
			return stale.AdminRequest(test.method, "/keys/"+test.name, test.body).Status == 200
		})
		waitForKeyStatus(t, secrets[test.name], test.wantKeyStatus, nodes...)
	}
}

// A node that does not gossip reads Redis before each kind of change, so it can undo what it has never heard of. The
// helpers check that each change succeeds and is durable.
func TestOtherChangesThroughNodeThatSharesOnlyRedis(t *testing.T) {
	t.Parallel()

	f := func(name string, test func(t *testing.T, ahead, stale *harness.Node)) {
		t.Run(name, func(t *testing.T) {
			config := nodeConfig(harness.StartRedis(t).Addr, `
routes:
  - {path: /private, auth_required: true, respond: {status: 200}}
  - {path: /a, upstream: "http://127.0.0.1:1"}
`)
			ahead := startWithClockAhead(t, config)
			addWriteKey(t, ahead, "shop")

			stale := startNode(t, config)
			expectAdmin(t, stale, "GET /keys", "", 200) // it has loaded the state, and misses what follows

			test(t, ahead, stale)
		})
	}

	f("add a key that was deleted", func(t *testing.T, ahead, stale *harness.Node) {
		deleteKey(t, ahead, "shop")
		addWriteKey(t, stale, "shop") // the name is free only if the node learns of the deletion
	})

	f("delete a new revocation", func(t *testing.T, ahead, stale *harness.Node) {
		revokeStolenToken(t, ahead)
		deleteRevocation(t, stale) // would get a 404 if the node did not read Redis
	})

	f("end a new override", func(t *testing.T, ahead, stale *harness.Node) {
		const request = "POST /cluster/breakers"
		expectAdmin(t, ahead, request, `{"backend": "127.0.0.1:1", "state": "open", "for_s": 3600}`, 200)
		expectAdmin(t, stale, request, `{"backend": "127.0.0.1:1", "state": "auto"}`, 200) // ends the override
		expectAdmin(t, ahead, "DELETE /keys/unknown", "", 404)                             // makes the node read Redis

		override := ahead.Cluster().Breaker("127.0.0.1:1").Override
		if override != nil {
			t.Errorf("got the override %+v, want none", override)
		}
	})
}

// An operator gives a key an expiry while Redis does not respond. The change is not durable, but it takes effect.
// TestExpiryMayPassDuringAPatch in node/admin covers an expiry that passes while the node still waits.
func TestKeyCanBeSuspendedWhileRedisHangs(t *testing.T) {
	t.Parallel()

	relay := harness.StartRelay(t, harness.StartRedis(t).Addr)
	clock := testutil.NewRunningClock()
	node := startNodeWithClock(t, nodeConfig(relay.Addr, privateRoute), clock)
	secret := addWriteKey(t, node, "shop")

	heal := relay.Cut()
	defer heal()

	expiry := clock.Now().Add(time.Hour)
	expectAdmin(t, node, "PATCH /keys/shop", `{"expires_at": "`+expiry.Format(time.RFC3339Nano)+`"}`, 202)

	clock.Set(expiry)
	waitForKeyStatus(t, secret, 401, node)
}
