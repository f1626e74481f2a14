package cli_test

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestEverySavedFormOfATestFileNamesTheSameLine(t *testing.T) {
	t.Parallel()
	config := writeConfig(t, "routes: [{path: /a, respond: {}}]")
	const tests = "- {request: GET /a, status: 200}\n- {request: GET /b, status: 200}\n"

	for _, saved := range testutil.SavedForms(tests) {
		path := writeConfig(t, saved)
		expectOutput(t, exitFailure, `(?s):2: GET /b.*1 passed, 1 failed`, "test", path, "--config", config)
	}
}

func TestAdminTokenIsCheckedLikeOtherSecrets(t *testing.T) {
	t.Parallel()
	env := []string{"ADMIN_TOKEN=“" + adminToken + "”"}

	expectOutputWithEnv(t, env, exitFailure, "ADMIN_TOKEN must not be in typographic quotes",
		"keys", "list", "--admin", "127.0.0.1:1")
}

// U+202E, the right-to-left override, would let a customer's text reverse the rest of the line.
func TestTablesReplaceUnprintableCharacters(t *testing.T) {
	t.Parallel()
	operator := startOperator(t, protectedRoute)

	operator.succeeds("keys add a --claim team=a\u202eb", anyOutput)

	operator.succeeds("keys list", "team=a\ufffdb")
}
