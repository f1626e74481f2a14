// Package tests enforces the import rules, and checks ARCHITECTURE.md against the code.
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
	Imports         []string // of GoFiles

	TestImports, XTestImports []string
}

// listPackages returns the packages of this module. The go command runs only once.
func listPackages(t *testing.T) []goPackage {
	t.Helper()
	packages, err := listOnce()
	if err != nil {
		t.Fatalf("cannot list packages: %v", err)
	}
	if len(packages) < 8 {
		t.Fatalf("go list found only %d packages", len(packages))
	}
	return packages
}

var listOnce = sync.OnceValues(func() (packages []goPackage, err error) {
	// With the profile of cmd/gateway, go list would print every package twice.
	cmd := exec.Command("go", "list", "-buildvcs=false", "-pgo=off", "-json=ImportPath,Dir,GoFiles,Imports,TestImports,XTestImports", "./...")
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

// The import graph is a star: cmd imports node, node imports the five components, and these do not
// import each other. All of them may import internal, which imports nothing else of this module.
func TestImportStar(t *testing.T) {
	t.Parallel()
	allowed := map[string][]string{
		"cmd":       {"cmd", "node", "internal"},
		"node":      {"node", "cluster", "limiter", "proxy", "auth", "telemetry", "internal"},
		"cluster":   {"cluster", "internal"},
		"limiter":   {"limiter", "internal"},
		"proxy":     {"proxy", "internal"},
		"auth":      {"auth", "internal"},
		"telemetry": {"telemetry", "internal"},
		"internal":  {"internal"},
		"tests":     {"tests", "node", "proxy", "internal"}, // a benchmark asks proxy/overload which node to kill
	}
	for _, p := range listPackages(t) {
		from := topFolder(p.ImportPath)
		if allowed[from] == nil {
			t.Errorf("%s is in a folder that this test does not know", p.ImportPath)
		}
		for _, imported := range p.Imports {
			if to := topFolder(imported); to != "" && !slices.Contains(allowed[from], to) {
				t.Errorf("%s must not import %s", p.ImportPath, imported)
			}
		}
		if !slices.Contains([]string{"cluster", "limiter", "proxy", "auth", "telemetry"}, from) {
			continue
		}
		for _, imported := range slices.Concat(p.TestImports, p.XTestImports) {
			if to := topFolder(imported); to != "" && to != "tests" && !slices.Contains(allowed[from], to) {
				t.Errorf("the tests of %s must not import %s", p.ImportPath, imported)
			}
		}
	}
}

// The limiter only deals with keys and costs, so that every protocol can use it.
func TestLimiterDoesNotImportHTTP(t *testing.T) {
	t.Parallel()
	for _, p := range listPackages(t) {
		for _, imported := range p.Imports {
			if topFolder(p.ImportPath) == "limiter" && strings.HasPrefix(imported, "net/http") {
				t.Errorf("%s must not import %s", p.ImportPath, imported)
			}
		}
	}
}

// Within node, imports go one way: gateway → cli → node → admin → pipeline → {server, config} → problem. A subpackage
// belongs to the layer of its folder. The table of errors imports only package setting from this module, so every
// package may use it.
func TestLayersOfNode(t *testing.T) {
	t.Parallel()
	heights := map[string]int{"gateway": 7, "cli": 6, "": 5, "admin": 4, "pipeline": 3, "server": 2, "config": 2, "problem": 1}
	layerOf := func(importPath string) string {
		return strings.Split(strings.TrimPrefix(importPath, module)+"/", "/")[2]
	}
	for _, p := range listPackages(t) {
		if topFolder(p.ImportPath) != "node" {
			continue
		}
		from := layerOf(p.ImportPath)
		if heights[from] == 0 {
			t.Errorf("%s is in no layer", p.ImportPath)
		}
		for _, imported := range p.Imports {
			goesUp := topFolder(imported) == "node" && layerOf(imported) != from && heights[layerOf(imported)] >= heights[from]
			if goesUp || from == "problem" && topFolder(imported) != "" && imported != module+"/internal/setting" {
				t.Errorf("%s must not import %s", p.ImportPath, imported)
			}
		}
	}
}

// Imports within proxy go one way: proxy → pool → transport → h2. The other packages are leaves. The cache treats all
// clients alike, so it never sees their addresses.
func TestLayersOfProxy(t *testing.T) {
	t.Parallel()
	allowed := map[string][]string{
		"proxy":           {"proxy/pool", "proxy/transport", "proxy/breaker", "proxy/grpc", "proxy/rewrite", "proxy/router"},
		"proxy/pool":      {"proxy/transport", "proxy/breaker", "proxy/grpc", "proxy/router"},
		"proxy/transport": {"proxy/h2", "proxy/grpc", "proxy/rewrite"},
	}
	for _, p := range listPackages(t) {
		name := strings.TrimPrefix(p.ImportPath, module+"/")
		for _, imported := range p.Imports {
			isWithinProxy := topFolder(p.ImportPath) == "proxy" && topFolder(imported) == "proxy"
			if isWithinProxy && !slices.Contains(allowed[name], strings.TrimPrefix(imported, module+"/")) ||
				name == "proxy/cache" && imported == "net/netip" {
				t.Errorf("%s must not import %s", name, imported)
			}
		}
	}
}

// The pipeline knows its parts, and they do not know it. Nor do they know each other, except that routes refer to their
// parts, and that the gate names callers as limits do.
func TestLayersOfThePipeline(t *testing.T) {
	t.Parallel()
	const pipeline = module + "/node/pipeline"
	for _, p := range listPackages(t) {
		for _, imported := range p.Imports {
			isAllowed := p.ImportPath == pipeline+"/routes" && imported != pipeline ||
				p.ImportPath == pipeline+"/gate" && imported == pipeline+"/limits"
			if strings.HasPrefix(p.ImportPath, pipeline+"/") && strings.HasPrefix(imported, pipeline) && !isAllowed {
				t.Errorf("%s must not import %s", p.ImportPath, imported)
			}
		}
	}
}

// Only one package or component uses each large library, so that its pitfalls are handled in one place. Tests and
// benchmarks may use all of them: they need clients and servers that share no code with the gateway.
func TestOneOwnerPerLibrary(t *testing.T) {
	t.Parallel()
	owners := map[string][]string{
		"github.com/gofiber/fiber":                                {"node/admin", "node/pipeline", "node/gateway", "cmd"}, // commands register middleware
		"github.com/valyala/fasthttp":                             {"proxy", "node", "internal/header"},
		"github.com/hashicorp/memberlist":                         {"cluster"},
		"github.com/redis/go-redis":                               {"internal/redisclient", "limiter"}, // the limiter runs its script
		"github.com/go-redis/redis_rate":                          {"limiter"},
		"github.com/golang-jwt/jwt":                               {"auth"},
		"github.com/MicahParks/jwkset":                            {"auth"},
		"go.opentelemetry.io":                                     {"telemetry", "proxy"},
		"go.yaml.in/yaml":                                         {"node", "internal"},
		"github.com/alicebob/miniredis":                           {"cmd"},
		"github.com/testcontainers":                               {},
		"github.com/spf13/cobra":                                  {"node/cli"},
		"text/template":                                           {},
		"html/template":                                           {},
		"google.golang.org/grpc":                                  {},
		"github.com/prometheus/client_golang/prometheus/promhttp": {"telemetry"},
	}
	for _, p := range listPackages(t) {
		if topFolder(p.ImportPath) == "tests" {
			continue
		}
		isIn := func(folder string) bool { return strings.HasPrefix(p.ImportPath+"/", module+"/"+folder+"/") }
		for _, imported := range p.Imports {
			for library, folders := range owners {
				if (imported == library || strings.HasPrefix(imported, library+"/")) && !slices.ContainsFunc(folders, isIn) {
					t.Errorf("%s must not import %s, which belongs to %v", p.ImportPath, imported, folders)
				}
			}
		}
	}
}

// OpenTelemetry belongs to telemetry. proxy may use only the API for spans and their attributes.
func TestProxyUsesTheTraceAPIOnly(t *testing.T) {
	t.Parallel()
	api := []string{"go.opentelemetry.io/otel/trace", "go.opentelemetry.io/otel/attribute", "go.opentelemetry.io/otel/codes", "go.opentelemetry.io/otel/trace/noop"}
	for _, p := range listPackages(t) {
		for _, imported := range p.Imports {
			if topFolder(p.ImportPath) == "proxy" && strings.HasPrefix(imported, "go.opentelemetry.io/") && !slices.Contains(api, imported) {
				t.Errorf("%s must not import %s", p.ImportPath, imported)
			}
		}
	}
}

// The binary links neither test-only packages nor gRPC's debug pages.
func TestBinaryLinksNoTestCode(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-buildvcs=false", "-pgo=off", "-tags=grpcnotrace", "-deps", "./cmd/gateway")
	cmd.Dir = ".."
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	linked := strings.Fields(string(out))
	if !slices.Contains(linked, module+"/node") {
		t.Fatal("cmd/gateway does not link node")
	}
	for _, unwanted := range []string{"golang.org/x/net/trace", "github.com/alicebob/miniredis/v2", "github.com/getkin/kin-openapi/openapi3", "github.com/creack/pty", "github.com/tsenart/vegeta/v12/lib", module + "/internal/echoserver"} {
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
			parsed, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, file), nil, parser.PackageClauseOnly|parser.ParseComments)
			if err != nil {
				t.Fatal(err)
			}
			if parsed.Doc != nil {
				comments++
			}
		}
		if len(p.GoFiles) > 0 && comments != 1 {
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
	text, err := os.ReadFile("../ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	listed := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| (`.+?) \\|").FindAllStringSubmatch(string(text), -1) {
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
	delete(listed, "internal") // has only subpackages
	for name := range listed {
		t.Errorf("the table has %s, which does not exist", name)
	}
}

// Every test named in ARCHITECTURE.md or in the benchmarks' README exists.
func TestArchitectureNamesRealTests(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	bench, err := os.ReadFile("bench/README.md")
	if err != nil {
		t.Fatal(err)
	}
	var code strings.Builder
	err = filepath.WalkDir("..", func(path string, _ os.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, "_test.go") {
			source, readErr := os.ReadFile(path)
			code.Write(source)
			return readErr
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	names := regexp.MustCompile("`((?:Test|Fuzz)\\w+)`").FindAllStringSubmatch(string(text)+string(bench), -1)
	for _, name := range names {
		if !strings.Contains(code.String(), "func "+name[1]+"(") {
			t.Errorf("the documentation names %s, which does not exist", name[1])
		}
	}
}
