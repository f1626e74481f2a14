package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// No page has commands that no test runs. [TestGuides] finds sh blocks by itself. A block without a language needs
// another suite, so some test file must at least name its page.
func TestDocumentedCommandsAreTested(t *testing.T) {
	t.Parallel()

	var tests strings.Builder
	for _, source := range files(t, "_test.go") {
		tests.WriteString(source)
	}

	for page := range pages(t) {
		// The blocks without a language, in all sections of the page.
		blocks := harness.CommandBlocks(t, harness.Path(page), "")
		if len(blocks) > 0 && !strings.Contains(tests.String(), page) {
			t.Errorf("no test runs the commands of %s; see tests/system/docs/README.md:\n%s", page, blocks[0])
		}
	}
}

// The documentation names only targets and variables that the Makefile has.
func TestDocumentedMakeTargetsExist(t *testing.T) {
	t.Parallel()

	makefile := read(t, "Makefile")
	quotedValue := regexp.MustCompile(`'[^']*'`) // can have spaces, as in PACKAGES='./a ./b'

	for _, command := range commandsInText(t, "make ") {
		for _, word := range strings.Fields(quotedValue.ReplaceAllString(command, ""))[1:] { // after "make"
			// A word is a target, as in "test:", or sets a variable, as in "VERSION ?=".
			definition := "(?m)^" + word + ":"
			if variable, _, found := strings.Cut(word, "="); found {
				definition = "(?m)^" + variable + ` *\?=`
			}
			if !regexp.MustCompile(definition).MatchString(makefile) {
				t.Errorf("%q: the Makefile has no %s", command, word)
			}
		}
	}
}

// The documentation names only tests and benchmarks that exist.
func TestDocumentedGoTestsExist(t *testing.T) {
	t.Parallel()

	selectedNames := regexp.MustCompile(`-(?:run|bench) '?(\w[\w|]*)`)
	for _, command := range commandsInText(t, "go test ") {
		match := selectedNames.FindStringSubmatch(command)
		if match == nil {
			continue // all tests of the package
		}

		source := readTestsOfPackage(command)
		for _, name := range strings.Split(match[1], "|") {
			// As with go test, a part of the name is enough.
			if !regexp.MustCompile(`(?m)^func \w*` + name).MatchString(source) {
				t.Errorf("%q: its package has no test %s", command, name)
			}
		}
	}
}

// readTestsOfPackage returns the text of all test files in the package that a `go test` command names.
func readTestsOfPackage(command string) string {
	module := "."
	if strings.Contains(command, "-C tests/system ") {
		module = "tests/system"
	}
	dir := harness.Path(filepath.Join(module, regexp.MustCompile(`\./\S+`).FindString(command)))

	source := ""
	for _, file := range testutil.Must(filepath.Glob(filepath.Join(dir, "*_test.go"))) {
		source += string(testutil.Must(os.ReadFile(file)))
	}
	return source
}

// commandsInText returns the commands in the text of the documentation that start with these words. The changelog may
// name old ones.
func commandsInText(t *testing.T, start string) []string {
	t.Helper()
	var commands []string
	for page, text := range pages(t) {
		for _, code := range mdCode.FindAllString(mdFences.ReplaceAllString(text, ""), -1) {
			if command := strings.Trim(code, "`"); strings.HasPrefix(command, start) && page != "CHANGELOG.md" {
				commands = append(commands, command)
			}
		}
	}
	if len(commands) < 3 { // an arbitrary minimum, which shows that the search works
		t.Errorf("the documentation has only %d commands that start with %q", len(commands), start)
	}
	return commands
}

// read returns the text of a file. The path is relative to the root of the repository.
func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(harness.Path(path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
