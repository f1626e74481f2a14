package docs

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// The other references need more than the source, and are checked by TestSchemaIsCurrent (configuration),
// TestDocumentationAndHelp (command line) and TestMetricsAreDocumented.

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

// Package admin compares the OpenAPI document with the handlers.
func TestReferenceOfAdminAPI(t *testing.T) {
	t.Parallel()
	var api struct{ Paths map[string]map[string]any }
	if err := yaml.Unmarshal([]byte(read(t, "node/admin/openapi.yaml")), &api); err != nil {
		t.Fatal(err)
	}
	var actual []string
	for path, item := range api.Paths {
		for method, value := range item {
			if operation, ok := value.(map[string]any); ok {
				actual = append(actual, fmt.Sprintf("| `%s %s` | %s", strings.ToUpper(method), path, operation["x-role"]))
			}
		}
	}
	documented := regexp.MustCompile("(?m)^\\| `[^|]+\\| \\w+").FindAllString(read(t, "docs/reference/admin-api.md"), -1)
	slices.Sort(documented)
	slices.Sort(actual)
	checkReference(t, documented, actual)
}

func TestReferenceOfLogs(t *testing.T) {
	t.Parallel()
	// telemetry.AccessLog.Line writes the first two fields.
	fields := append([]string{"time", "level"}, loggedFields(t, "node/pipeline/access_log.go", "writeAccessLog")...)
	costs := loggedFields(t, "node/pipeline/access_log.go", "addCosts")
	fields = slices.Insert(fields, slices.Index(fields, "limit_name"), costs...)
	checkReference(t, firstColumn(logSection(t, "Access log")), fields)
	checkReference(t, firstColumn(logSection(t, "Audit log")), loggedFields(t, "node/admin/audit/audit.go", "write"))
}

func TestReferenceOfEvents(t *testing.T) {
	t.Parallel()
	const field = `\b(?:Str|Stringer|Bytes|Bool|Int|Uint|Float|Dur|Time|Any|AnErr|RawJSON)\d*s?\("(\w+)",`
	fields := []string{"level", "message"} // zerolog adds these
	for path, source := range productionCode(t) {
		if path != "node/pipeline/access_log.go" && path != "node/admin/audit/audit.go" {
			fields = append(fields, captures(field, source)...)
		}
	}
	checkReference(t, sortedSet(firstColumn(logSection(t, "Events"))), sortedSet(fields))
}

func TestReferenceOfAuditActions(t *testing.T) {
	t.Parallel()
	var actions []string
	for path, source := range productionCode(t) {
		if strings.HasPrefix(path, "node/admin/") {
			// One handler serves two endpoints, and takes the action as an argument.
			actions = append(actions, captures(`(?:Action: +|s\.changeRevocations\()"(\w+)"`, source)...)
		}
	}
	_, row, _ := strings.Cut(logSection(t, "Audit log"), "| `action` |")
	row, _, _ = strings.Cut(row, "\n")
	checkReference(t, sortedSet(captures("`(\\w+)`", row)), sortedSet(actions))
}

// logSection returns the text under a heading of the log reference.
func logSection(t *testing.T, heading string) string {
	t.Helper()
	_, section, _ := strings.Cut(read(t, "docs/reference/logs.md"), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	return section
}

// productionCode returns the Go files by path, without tests and example commands.
func productionCode(t *testing.T) map[string]string {
	t.Helper()
	code := files(t, ".go")
	maps.DeleteFunc(code, func(path, _ string) bool {
		return strings.HasSuffix(path, "_test.go") || strings.HasPrefix(path, "tests/") || strings.HasPrefix(path, "cmd/")
	})
	return code
}

// captures returns the first group of every match of a pattern.
func captures(pattern, text string) (groups []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		groups = append(groups, match[1])
	}
	return groups
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

// loggedFields returns the keys of all calls such as Str("key", value) in a function, in order. It reads the source,
// because sample requests would miss a new field that is only logged in rare cases.
func loggedFields(t *testing.T, path, function string) (keys []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, read(t, path), 0)
	if err != nil {
		t.Fatal(err)
	}
	isKey := map[ast.Node]bool{}
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			return node.Name.Name == function
		case *ast.CallExpr:
			if len(node.Args) == 2 {
				isKey[node.Args[0]] = true
			}
		case *ast.BasicLit:
			if isKey[node] && node.Kind == token.STRING {
				keys = append(keys, strings.Trim(node.Value, `"`))
			}
		}
		return true
	})
	return keys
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
