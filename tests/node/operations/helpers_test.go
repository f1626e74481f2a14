package operations

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// statusOf returns the problems and notes of the node's cluster page, each in a line with its cause.
func statusOf(t *testing.T, node *harness.Node) (problems, notes string) {
	t.Helper()
	var view struct {
		Problems, Notes []struct{ Text, Cause string }
	}
	node.AdminRequest("GET", "/cluster", "").JSON(t, &view)

	for _, p := range view.Problems {
		problems += p.Text + ": " + p.Cause + "\n"
	}
	for _, p := range view.Notes {
		notes += p.Text + ": " + p.Cause + "\n"
	}
	return problems, notes
}
