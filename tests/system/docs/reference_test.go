package docs

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// The other references need more than the source, and are checked by TestSchemaIsCurrent (configuration),
// TestDocumentationAndHelp (command line), TestReferenceOfLogs and TestMetricsAreDocumented.

// errors.md lists the status and the code of every error in the order of the source, and its example is a real body.
func TestReferenceOfErrors(t *testing.T) {
	t.Parallel()

	var actual []string
	for _, p := range problem.All() {
		actual = append(actual, fmt.Sprintf("%d %s", p.Status, p.Code))
	}

	page := read(t, "docs/reference/errors.md")
	checkReference(t, firstColumn(page), actual)
	if example := string(problem.RateLimited.Body("abc123")); !strings.Contains(page, example) {
		t.Errorf("the example must be %s", example)
	}
}

// admin-api.md lists every operation of the OpenAPI document with the role that it needs. Package admin derives the
// roles in that document from the handlers.
func TestReferenceOfAdminAPI(t *testing.T) {
	t.Parallel()

	var api struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal([]byte(read(t, "node/admin/openapi.json")), &api); err != nil {
		t.Fatal(err)
	}

	// Write each operation like the start of its row in the page: | `GET /cluster` | viewer
	var actual []string
	for path, item := range api.Paths {
		for method, value := range item {
			if operation, ok := value.(map[string]any); ok { // a path also has a list of parameters
				row := fmt.Sprintf("| `%s %s` | %s", strings.ToUpper(method), path, operation["x-role"])
				actual = append(actual, row)
			}
		}
	}
	slices.Sort(actual)

	startOfRow := regexp.MustCompile("(?m)^\\| `[^|]+\\| \\w+")
	documented := startOfRow.FindAllString(read(t, "docs/reference/admin-api.md"), -1)
	slices.Sort(documented)

	checkReference(t, documented, actual)
}

// captures returns the first group of every match of a pattern.
func captures(pattern, text string) (groups []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		groups = append(groups, match[1])
	}
	return groups
}

// firstColumn returns the code spans in the first column of all tables.
func firstColumn(page string) (names []string) {
	for _, cell := range regexp.MustCompile("(?m)^\\| `([^|]+)` \\|").FindAllStringSubmatch(page, -1) {
		names = append(names, strings.Split(cell[1], "`, `")...)
	}
	return names
}

// checkReference fails unless a page lists exactly what the code has, in the same order.
func checkReference(t *testing.T, documented, actual []string) {
	t.Helper()
	for _, name := range actual {
		if !slices.Contains(documented, name) {
			t.Errorf("%q is not documented", name)
		}
	}
	for _, name := range documented {
		if !slices.Contains(actual, name) {
			t.Errorf("%q is documented but does not exist", name)
		}
	}
	if !t.Failed() && !slices.Equal(documented, actual) {
		t.Errorf("got the order %q, want %q", documented, actual)
	}
}
