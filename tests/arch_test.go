// Package tests checks the layout of the repository, the types of log fields, and ARCHITECTURE.md against the code. The
// import rules are in .golangci.yml.
package tests

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/go-api-gateway-pro/gateway"

// goPackage is what `go list -json` prints for a package.
type goPackage struct {
	ImportPath, Dir string
	GoFiles         []string // without tests
}

// listPackages returns the packages of this module. The go command runs only once.
func listPackages(t *testing.T) []goPackage {
	t.Helper()
	packages, err := listOnce()
	if err != nil {
		t.Fatalf("cannot list packages: %v", err)
	}
	if len(packages) < 8 { // an arbitrary minimum, so that no test passes on an empty list
		t.Fatalf("go list found only %d packages", len(packages))
	}
	return packages
}

var listOnce = sync.OnceValues(func() (packages []goPackage, err error) {
	cmd := exec.Command("go", "list", "-buildvcs=false", "-json=ImportPath,Dir,GoFiles", "./...")
	cmd.Dir = ".."
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p goPackage
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return packages, nil
		} else if err != nil {
			return nil, err
		}
		packages = append(packages, p)
	}
})

// topFolder returns the top-level folder of a package of this module, and "" for other packages.
func topFolder(importPath string) string {
	rest, found := strings.CutPrefix(importPath, module+"/")
	if !found {
		return ""
	}
	folder, _, _ := strings.Cut(rest, "/")
	return folder
}

// The binary links neither test-only packages nor gRPC's debug pages.
func TestBinaryLinksNoTestCode(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-buildvcs=false", "-tags=grpcnotrace",
		"-deps", "./cmd/gateway")
	cmd.Dir = ".."
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}

	linked := strings.Fields(string(out))
	// A control: with an empty or wrong list, the checks below would pass.
	if !slices.Contains(linked, module+"/node") {
		t.Fatal("cmd/gateway does not link node")
	}
	for _, unwanted := range []string{
		"golang.org/x/net/trace",
		"github.com/alicebob/miniredis/v2",
		"github.com/getkin/kin-openapi/openapi3",
		"github.com/creack/pty",
		"github.com/tsenart/vegeta/v12/lib",
		module + "/internal/echoserver",
	} {
		if slices.Contains(linked, unwanted) {
			t.Errorf("cmd/gateway links %s", unwanted)
		}
	}
}

// Every package has exactly one package comment.
func TestPackageComments(t *testing.T) {
	t.Parallel()
	for _, p := range listPackages(t) {
		comments := 0
		for _, file := range p.GoFiles {
			const mode = parser.PackageClauseOnly | parser.ParseComments
			parsed, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, file), nil, mode)
			if err != nil {
				t.Fatal(err)
			}
			if parsed.Doc != nil {
				comments++
			}
		}

		if len(p.GoFiles) > 0 && comments != 1 { // a package of only tests is exempt
			t.Errorf("%s has %d package comments, want 1", p.ImportPath, comments)
		}
	}
}

// `go run cmd/gateway/main.go` works only if the command is one file.
func TestGatewayIsOneFile(t *testing.T) {
	t.Parallel()
	for _, p := range listPackages(t) {
		if p.ImportPath == module+"/cmd/gateway" && !slices.Equal(p.GoFiles, []string{"main.go"}) {
			t.Errorf("%s has %v, want only main.go", p.ImportPath, p.GoFiles)
		}
	}
}

// The table in ARCHITECTURE.md has every package, except for commands, tests and small helpers, and no package that
// does not exist.
func TestArchitectureListsPackages(t *testing.T) {
	t.Parallel()

	// A row begins with its packages, as in: | `auth`, `auth/keys` |
	firstCell := regexp.MustCompile("(?m)^\\| (`.+?) \\|")
	listed := map[string]bool{}
	for _, row := range firstCell.FindAllStringSubmatch(readFile(t, "../ARCHITECTURE.md"), -1) {
		for name := range strings.SplitSeq(row[1], ", ") {
			listed[strings.Trim(name, "`")] = true
		}
	}

	for _, p := range listPackages(t) {
		name := strings.TrimPrefix(p.ImportPath, module+"/")
		if !listed[name] && !slices.Contains([]string{"cmd", "tests", "internal"}, topFolder(p.ImportPath)) {
			t.Errorf("the table does not have %s", name)
		}
		delete(listed, name)
	}

	// What is still listed is not a package.
	delete(listed, "internal") // has only subpackages
	for name := range listed {
		t.Errorf("the table has %s, which does not exist", name)
	}
}

// Every test named in ARCHITECTURE.md, or in the README of the tests or the benchmarks, exists.
func TestArchitectureNamesRealTests(t *testing.T) {
	t.Parallel()
	var code strings.Builder
	err := filepath.WalkDir("..", func(path string, _ os.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, "_test.go") {
			code.WriteString(readFile(t, path))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	testName := regexp.MustCompile("`((?:Test|Fuzz)\\w+)`")
	for _, page := range []string{"../ARCHITECTURE.md", "README.md", "system/bench/README.md"} {
		for _, name := range testName.FindAllStringSubmatch(readFile(t, page), -1) {
			if !strings.Contains(code.String(), "func "+name[1]+"(") {
				t.Errorf("%s names %s, which does not exist", page, name[1])
			}
		}
	}
}

// readFile returns the text of a file that must exist.
func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
