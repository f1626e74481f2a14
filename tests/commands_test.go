package tests

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Tests run every block of commands in the documentation, and every command of Docker Compose in its text.
func TestDocumentedCommandsAreTested(t *testing.T) {
	t.Parallel()
	var tested []string // blocks
	for _, s := range []struct{ page, section, test string }{
		{"docs/authentication.md", "", "cmd/demo/tutorial_test.go"},
		{"docs/breakers.md", "", "cmd/demo/tutorial_test.go"},
		{"docs/cache.md", "", "cmd/demo/tutorial_test.go"},
		{"docs/middleware.md", "", "tests/middleware_test.go"},
		{"docs/limits.md", "", "cmd/demo/tutorial_test.go"},
		{"docs/machines.md", "", "tests/machines/guide_test.go"},
		{"docs/migration/kong.md", "API keys", "tests/integration/migration_test.go"},
		{"docs/push.md", "Tutorial", "cmd/demo/tutorial_test.go"},
		{"docs/tutorial.md", "", "cmd/demo/tutorial_test.go"},
		{"docs/install.md", "With Go", "tests/install_test.go"},
		{"docs/install.md", "As an archive", "tests/install_test.go"},
		{"docs/install.md", "With Docker", "tests/containers/release_test.go"},
		{"docs/install.md", "In Kubernetes", "tests/kubernetes/install_test.go"},
		{"README.md", "Install", "tests/install_test.go"},
		{"docs/upgrading.md", "", "tests/integration/upgrade_test.go"},
		{"docs/kubernetes.md", "", "tests/kubernetes/commands_test.go"},
		{"docs/proxying.md", "HTTP/2 and gRPC", "tests/interop/grpc_test.go"},
		{"docs/operations.md", "Health and status", "tests/containers/commands_test.go"},
		{"README.md", "Use it for your services", "tests/release_test.go"},
		{"docs/operations.md", "Running a cluster", "tests/release_test.go"},
		{"docs/administration.md", "Tutorial", "tests/release_test.go"},
		{"SECURITY.md", "When a secret has leaked", "tests/machines/recovery_test.go"},
		{"docs/tuning.md", "Tutorial", "tests/release_test.go"},
	} {
		if !strings.Contains(read(t, s.test), s.page) {
			t.Errorf("%s does not run the commands of %s", s.test, s.page)
		}
		tested = append(tested, harness.CommandBlocks(t, filepath.Join("..", s.page), s.section)...)
	}
	tested = append(tested, // by tests/containers
		"docker compose up --build --scale gateway=3",
		"docker compose up -d --scale gateway=5",
		"docker compose exec gateway /gateway -config /etc/gateway/config.yaml -token alice",
		"docker compose exec nginx nginx -s reload",
		"docker compose down",
	)
	notRun := []string{ // with the reason
		"make run",          // the tests of cmd/demo run the same program, with free ports
		"make test",         // runs this test
		"docker compose up", // tests/containers runs it with more options
		"docker compose --profile load run --rm k6",               // needs a large image; tests/load runs the script
		"ADMIN_TOKEN=… gateway -push new.yaml -to 10.0.0.11:9901", // has example values; the tutorial on its page is run
	}
	commands := commandsInText(t, "docker compose ")
	for page := range pages(t) {
		for _, block := range harness.CommandBlocks(t, filepath.Join("..", page), "") {
			if !slices.Contains(tested, block) {
				commands = append(commands, strings.Split(strings.TrimSpace(block), "\n")...)
			}
		}
	}
	for _, command := range commands {
		command, _, _ = strings.Cut(command, "  #") // a comment
		if command = strings.TrimSpace(command); !slices.Contains(tested, command) && !slices.Contains(notRun, command) {
			t.Errorf("no test runs %q. If it is not a command, its block needs a language, such as text", command)
		}
	}
}

// The documentation names only targets and variables that the Makefile has.
func TestDocumentedMakeTargetsExist(t *testing.T) {
	t.Parallel()
	makefile := read(t, "Makefile")
	for _, command := range commandsInText(t, "make ") {
		for _, word := range strings.Fields(command)[1:] {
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
	selected := regexp.MustCompile(`-(?:run|bench) '?(\w[\w|]*)`)
	for _, command := range commandsInText(t, "go test ") {
		match := selected.FindStringSubmatch(command)
		if match == nil {
			continue // all tests of the package
		}
		source := ""
		files, _ := filepath.Glob(filepath.Join("..", regexp.MustCompile(`\./\S+`).FindString(command), "*_test.go"))
		for _, file := range files {
			source += read(t, strings.TrimPrefix(file, "../"))
		}
		for _, name := range strings.Split(match[1], "|") {
			if !regexp.MustCompile(`(?m)^func \w*` + name).MatchString(source) {
				t.Errorf("%q: its package has no test %s", command, name)
			}
		}
	}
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
	if len(commands) < 3 {
		t.Errorf("the documentation has only %d commands that start with %q", len(commands), start)
	}
	return commands
}

// read returns the text of a file. The path is relative to the root of the repository.
func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
