package access

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// The attacker registers the name under which the log shows the victim, and misbehaves in order to be blocked.
func TestCopyOfHashedNameGetsNobodyElseBlocked(t *testing.T) {
	t.Parallel()
	const token = "an-admin-token-of-the-tests"
	node := harness.Start(t, harness.Config{
		Token:    token,
		Sections: `routes: [{path: /a, respond: {}, auth_required: true}]`,
	}.YAML())
	node.Token = token

	send := func(requestID, user string) (status int, loggedName string) {
		t.Helper()
		resp := node.Get("/a", "Authorization", "Bearer "+harness.Token(t, user), "X-Request-ID", requestID)
		_, line := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, node, `"request_id":"`+requestID+`"`, `"bytes_in"`))
		return resp.Status, line["user"].(string)
	}

	// A name with a no-break space is logged as a hash.
	const victim = "Ann\u00a0Lee"
	_, copied := send("victim", victim)

	// The gateway refuses a name that looks like such a hash. If the attacker were served, the lists of usage would
	// show the copied name, with a button to block it.
	status, attacker := send("attacker", copied)
	if status != http.StatusForbidden {
		t.Errorf("the attacker gets %d, want 403", status)
	}

	// The operator blocks the name that the log shows for the attacker. It is hashed again, so it is not that of the
	// victim.
	block, _ := json.Marshal(map[string]any{"user": attacker, "for_s": 3600})
	if resp := node.AdminRequest("POST", "/blocks", string(block)); resp.Status >= 300 {
		t.Fatalf("cannot block the attacker: %d %s", resp.Status, resp.Body)
	}
	if status, _ := send("victim-again", victim); status != http.StatusOK {
		t.Errorf("the victim gets %d after the block of %q, want 200", status, attacker)
	}
}
