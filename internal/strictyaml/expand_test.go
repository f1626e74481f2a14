package strictyaml

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// As in a shell, ${NAME:-default} takes the default if NAME is unset or empty. $${ is a literal ${.
func TestVariablesAreExpandedWithDefaults(t *testing.T) {
	t.Parallel()
	variables := env(map[string]string{"A": "1", "B": ""}) // C is not set

	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			got, err := expand(text, variables.Read)
			if err != nil || got != want {
				t.Errorf("expand(%q) = %q, %v, want %q", text, got, err, want)
			}
		})
	}

	f("plain $A", "plain $A")
	f("${A}", "1")
	f("x${A}y${A}z", "x1y1z")
	f("${B}", "")
	f("${B:-d}", "d")
	f("${C:-d}", "d")
	f("${C:-}", "")
	f("${C:-a:-b}", "a:-b")
	f("$${A}", "${A}")
	f("$${A} ${A}", "${A} 1")
}
