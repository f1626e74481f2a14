package integration

import (
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	writeRoute = `path: /private, auth_required: true, require: {scope: write}, respond: {}`
	readOnly   = `{"scope": "read"}`
)

func addWriteKey(t *testing.T, n *harness.Node, name string) string {
	t.Helper()

	return addKey(t, n, `{"name": "`+name+`", "scope": "write"}`)
}

func startWithClockAhead(t *testing.T, config harness.Config) *harness.Node {
	t.Helper()

	clock := testutil.NewRunningClock()
	clock.Set(time.Now().Add(25 * time.Second))

	n := harness.StartWithClock(t, config.YAML(), clock.Now)
	n.Token = config.Token

	return n
}

// staleCase is a request to a node that has missed a change to the same key.
type staleCase struct {
	name         string // of the key
	missed       string // "add", "replace" or "patch"
	method, body string
	inSplit      int // the status of the request if the node cannot catch up
	effect       int // the status that the key gets once the request has taken effect
}

func staleCases() []staleCase {
	return []staleCase{
		{name: "delete-replaced", missed: "replace", method: "DELETE", inSplit: 202, effect: 401},
		{name: "patch-replaced", missed: "replace", method: "PATCH", body: readOnly, inSplit: 202, effect: 403},
		{name: "delete-added", missed: "add", method: "DELETE", inSplit: 503, effect: 401},
		{name: "patch-added", missed: "add", method: "PATCH", body: readOnly, inSplit: 503, effect: 403},
		{name: "patch-patched", missed: "patch", method: "PATCH", body: readOnly, inSplit: 202, effect: 403},
	}
}

// prepare adds the key that all nodes know, if there is one, and returns its secret.
func (c staleCase) prepare(t *testing.T, n *harness.Node) string {
	t.Helper()

	if c.missed == "add" {
		return ""
	}

	return addWriteKey(t, n, c.name)
}

// makeMissedChange returns the secret that is valid afterwards. status is expected of a DELETE or PATCH.
func (c staleCase) makeMissedChange(t *testing.T, n *harness.Node, secret string, status int) string {
	t.Helper()

	switch c.missed {
	case "patch":
		expectAdmin(t, n, "PATCH /keys/"+c.name, `{"scope": "write more"}`, status)
		return secret
	case "replace":
		expectAdmin(t, n, "DELETE /keys/"+c.name, "", status)
	}

	return addWriteKey(t, n, c.name)
}

func TestKeyChangeThroughNodeThatSharesOnlyRedis(t *testing.T) {
	t.Parallel()

	for _, c := range staleCases() {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()

			config := revocationConfig(t, harness.StartRedis(t))
			config.Routes = []string{writeRoute}
			ahead := startWithClockAhead(t, config)
			secret := c.prepare(t, ahead)

			stale := startNode(t, config, config.YAML())
			expectAdmin(t, stale, "GET /keys", "", 200)
			secret = c.makeMissedChange(t, ahead, secret, 200)

			expectAdmin(t, stale, c.method+" /keys/"+c.name, c.body, 200)

			// A new node loads what both have stored.
			witness := startNode(t, config, config.YAML())
			expectAdmin(t, witness, "GET /keys", "", 200)

			got := witness.Get("/private", "X-API-Key", secret).Status
			if got != c.effect {
				t.Errorf("the key gets %d, want %d", got, c.effect)
			}
		})
	}
}

func TestKeyChangeInSplitWithoutRedis(t *testing.T) {
	t.Parallel()

	if testing.Short() {
		t.Skip("waits for the failure detection")
	}
	testutil.RequireLinux(t, "several loopback addresses")

	network := harness.StartTopology(t, 4, harness.Config{
		Token:  "a-token-for-the-admin-port",
		Routes: []string{writeRoute},
	})
	nodes := []*harness.Node{startWithClockAhead(t, network.Configs[0])}
	for _, config := range network.Configs[1:] {
		nodes = append(nodes, startNode(t, config, config.YAML()))
	}
	harness.WaitForMembers(t, nodes)

	ahead := nodes[0]
	stale := nodes[2]
	secrets := map[string]string{}
	for _, c := range staleCases() {
		secrets[c.name] = c.prepare(t, ahead)
		if secrets[c.name] != "" {
			awaitKey(t, secrets[c.name], 200, nodes...)
		}
	}

	gossip := network.Gossip
	heals := []func(){gossip.Cut(0, 2), gossip.Cut(0, 3), gossip.Cut(1, 2), gossip.Cut(1, 3)}
	harness.WaitForMembers(t, nodes[:2])
	harness.WaitForMembers(t, nodes[2:])

	for _, c := range staleCases() {
		known := secrets[c.name]
		secrets[c.name] = c.makeMissedChange(t, ahead, known, 202)

		expectAdmin(t, stale, "POST /keys/"+c.name+"/rotate", `{"overlap_s": 0}`, 503)
		for range 2 { // repeating it does not make it certain
			expectAdmin(t, stale, c.method+" /keys/"+c.name, c.body, c.inSplit)
		}

		if known != "" { // a key can be revoked during the split
			awaitKey(t, known, c.effect, nodes[2:]...)
		}
	}
	expectAdmin(t, stale, "DELETE /auth/revocations", `{"jti": "stolen"}`, 503)

	// This half makes a revocation durable, but the other half still accepts the token.
	var receipt struct{ Unconfirmed []string }
	stale.AdminRequest("POST", "/auth/revocations", `{"jti": "leaked"}`).JSON(t, &receipt)
	if len(receipt.Unconfirmed) != 2 {
		t.Errorf("got the unconfirmed nodes %v, want the two that are lost", receipt.Unconfirmed)
	}

	for _, heal := range heals {
		heal()
	}
	harness.WaitForMembers(t, nodes)

	for _, c := range staleCases() {
		testutil.Eventually(t, c.name+" is durable", func() bool {
			return stale.AdminRequest(c.method, "/keys/"+c.name, c.body).Status == 200
		})
		awaitKey(t, secrets[c.name], c.effect, nodes...)
	}
}

func TestOtherChangesThroughNodeThatSharesOnlyRedis(t *testing.T) {
	t.Parallel()

	f := func(name string, test func(t *testing.T, ahead, stale *harness.Node)) {
		t.Run(name, func(t *testing.T) {
			config := revocationConfig(t, harness.StartRedis(t))
			config.Routes = append(config.Routes, `path: /a, upstream: "http://127.0.0.1:1"`)
			ahead := startWithClockAhead(t, config)
			addWriteKey(t, ahead, "shop")

			stale := startNode(t, config, config.YAML())
			expectAdmin(t, stale, "GET /keys", "", 200)

			test(t, ahead, stale)
		})
	}

	f("add a key that was deleted", func(t *testing.T, ahead, stale *harness.Node) {
		deleteKey(t, ahead, "shop")
		addWriteKey(t, stale, "shop")
	})
	f("delete a new revocation", func(t *testing.T, ahead, stale *harness.Node) {
		decide(t, ahead, "POST")
		decide(t, stale, "DELETE")
	})
	f("end a new override", func(t *testing.T, ahead, stale *harness.Node) {
		const request = "POST /cluster/breakers"
		expectAdmin(t, ahead, request, `{"backend": "127.0.0.1:1", "state": "open", "for_s": 3600}`, 200)
		expectAdmin(t, stale, request, `{"backend": "127.0.0.1:1", "state": "auto"}`, 200)
		expectAdmin(t, ahead, "DELETE /keys/unknown", "", 404) // makes the node read Redis

		override := ahead.Cluster().Breaker("127.0.0.1:1").Override
		if override != nil {
			t.Errorf("got the override %+v, want none", override)
		}
	})
}

// TestExpiryMayPassDuringAPatch in node/admin covers an expiry that passes while the node still waits.
func TestKeyCanBeSuspendedWhileRedisHangs(t *testing.T) {
	t.Parallel()

	config := revocationConfig(t, harness.StartRedis(t))
	relay := harness.StartRelay(t, config.Redis)
	config.Redis = relay.Addr
	clock := testutil.NewRunningClock()
	n := harness.StartWithClock(t, config.YAML(), clock.Now)
	n.Token = config.Token
	secret := addWriteKey(t, n, "shop")

	heal := relay.Cut()
	defer heal()

	expiry := clock.Now().Add(time.Hour)
	expectAdmin(t, n, "PATCH /keys/shop", `{"expires_at": "`+expiry.Format(time.RFC3339Nano)+`"}`, 202)
	clock.Set(expiry)
	awaitKey(t, secret, 401, n)
}
