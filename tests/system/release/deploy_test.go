package release

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Git for Windows converts line endings by default, and a shell cannot run such a script.
func TestCheckoutOnWindowsHasUnixLineEndings(t *testing.T) {
	t.Parallel()
	harness.Require(t, "a checkout as on Windows", "git")
	dir := t.TempDir()

	checkout := exec.Command("git", "-c", "core.autocrlf=true", "checkout-index", "--all", "--prefix", dir+"/")
	checkout.Dir = harness.Path(".")
	if out, err := checkout.CombinedOutput(); err != nil {
		t.Fatalf("cannot check out the files: %v\n%s", err, out)
	}

	// These files are a sample. .gitattributes must override core.autocrlf for them.
	for _, name := range []string{"deploy/production.sh", "deploy/rolling.sh", "deploy/Dockerfile", "Makefile"} {
		if text := testutil.Must(os.ReadFile(filepath.Join(dir, name))); slices.Contains(text, '\r') {
			t.Errorf("%s has carriage returns", name)
		}
	}
}

// writeFile also creates the file's directory.
func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Compose stops a service before those that it depends on, so the gateways can still report their last usage.
func TestComposeStopsTheGatewaysBeforeRedis(t *testing.T) {
	t.Parallel()

	var compose struct {
		Services struct {
			Gateway struct {
				DependsOn map[string]any `yaml:"depends_on"`
			} `yaml:"gateway"`
		} `yaml:"services"`
	}
	if err := yaml.Unmarshal([]byte(read(t, "docker-compose.yml")), &compose); err != nil {
		t.Fatal(err)
	}

	if got := compose.Services.Gateway.DependsOn; got["redis"] == nil {
		t.Errorf("the gateway depends on %v, want redis too", got)
	}
}

// `scale` in Compose 2.34 to 5.3 replaces the containers of a service with an env_file, and 2.34 also stops those that
// depend on it directly. No test runs that version.
func TestGatewaysAreTwoStepsFromAnyEnvFile(t *testing.T) {
	t.Parallel()

	var compose struct {
		Services map[string]struct {
			EnvFile   any            `yaml:"env_file"`
			DependsOn map[string]any `yaml:"depends_on"`
		} `yaml:"services"`
	}
	if err := yaml.Unmarshal([]byte(read(t, "docker-compose.yml")), &compose); err != nil {
		t.Fatal(err)
	}

	for _, name := range slices.AppendSeq([]string{"gateway"}, maps.Keys(compose.Services["gateway"].DependsOn)) {
		if file := compose.Services[name].EnvFile; file != nil {
			t.Errorf("%s has the env_file %v, want none", name, file)
		}
	}
}

// Docker Compose sets every variable of config.yaml, or passes it on.
func TestComposePassesVariablesOn(t *testing.T) {
	t.Parallel()

	var compose struct {
		Services map[string]struct {
			Environment map[string]any `yaml:"environment"`
		} `yaml:"services"`
	}
	if err := yaml.Unmarshal([]byte(read(t, "docker-compose.yml")), &compose); err != nil {
		t.Fatal(err)
	}
	passedOn := compose.Services["gateway"].Environment

	variable := regexp.MustCompile(`\$\{([A-Z_]+):-`) // as in ${PORT:-8080}
	for _, match := range variable.FindAllStringSubmatch(read(t, "config.yaml"), -1) {
		name := match[1]
		if name == "NAME" { // an example in a comment
			continue
		}
		if _, ok := passedOn[name]; !ok {
			t.Errorf("docker-compose.yml does not pass %s on to the gateway", name)
		}
	}
}

// The first layer of the Dockerfile downloads all modules, so that a rebuild after a change of the code needs no
// network.
func TestDockerfileDownloadsAllModulesFirst(t *testing.T) {
	t.Parallel()

	// That layer compiles a list of packages, which begins after the build tags and ends at an empty line.
	_, layer, _ := strings.Cut(read(t, "deploy/Dockerfile"), "-tags nethttpomithttp2,grpcnotrace")
	layer, _, _ = strings.Cut(layer, "\n\n")
	packages := strings.Fields(strings.ReplaceAll(layer, `\`, ""))

	downloaded := listModules(t, packages...)

	for _, needed := range listModules(t, "./cmd/gateway", "./cmd/echo") {
		if !slices.Contains(downloaded, needed) {
			t.Errorf("the first layer of deploy/Dockerfile compiles no package of %s", needed)
		}
	}
}

// listModules returns the third-party modules that the packages need on Linux.
func listModules(t *testing.T, packages ...string) []string {
	t.Helper()
	const format = "{{with .Module}}{{if not .Main}}{{.Path}}{{end}}{{end}}"
	args := []string{"list", "-buildvcs=false", "-deps", "-f", format}
	cmd := exec.Command("go", append(args, packages...)...)
	cmd.Dir = harness.Path(".")
	cmd.Env = append(os.Environ(), "GOOS=linux")

	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list %v: %v", packages, err)
	}
	return slices.Compact(slices.Sorted(strings.FieldsSeq(string(out))))
}
