package integration

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// docs/reference/logs.md lists exactly the fields and the actions that the code has, in the same order.
// TestAccessLogHasTheDeclaredFields compares the declared fields with real lines.
func TestReferenceOfLogs(t *testing.T) {
	t.Parallel()

	section := func(heading string) string {
		_, text, _ := strings.Cut(readFile(t, "../../docs/reference/logs.md"), "\n## "+heading+"\n")
		text, _, _ = strings.Cut(text, "\n## ")
		return text
	}
	// expect compares want with the code spans in the table cells that a pattern captures.
	expect := func(heading, cells string, want []string) {
		t.Helper()
		documented := captures("`(\\w+)`", strings.Join(captures(cells, section(heading)), " "))
		if diff := cmp.Diff(want, documented); diff != "" {
			t.Errorf("%s differs from docs/reference/logs.md (-code +page):\n%s", heading, diff)
		}
	}

	const firstColumn = `(?m)^\|([^|]+)\|`
	const rowOfAction = "(?m)^\\| `action` \\|(.+)$"
	expect("Access log", firstColumn, pipeline.AccessLogFields())
	expect("Audit log", firstColumn, auditLogFields(t))
	expect("Audit log", rowOfAction, audit.Actions())
}

// auditLogFields returns the fields of a real line of the audit log, without those that every event has.
func auditLogFields(t *testing.T) []string {
	t.Helper()

	node := harness.Start(t, harness.Config{Token: sampleSecret}.YAML())
	node.AdminRequest("POST", "/blocks", `{"user": "ann", "for_s": 60}`, "Authorization", "Bearer "+sampleSecret)
	fields, _ := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, node, "changed by an administrator"))

	isCommon := func(field string) bool { return slices.Contains([]string{"time", "level", "node", "message"}, field) }
	return slices.DeleteFunc(fields, isCommon)
}
