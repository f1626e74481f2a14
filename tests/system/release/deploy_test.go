package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// deploy/rolling.sh replaces gateways only by healthy ones. It removes a new gateway that does not
// become healthy, so that it can be run again.
func TestRollingRestartKeepsHealthyGateways(t *testing.T) {
	t.Parallel()
	fakeDocker, err := filepath.Abs("testdata/rolling")
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		before, health, after string // containers; health applies to new containers
		succeeds              bool
	}{
		"new gateways are healthy":         {"a healthy\nb healthy\n", "healthy", "new1 healthy\nnew2 healthy", true},
		"new gateways are unhealthy":       {"a healthy\nb healthy\n", "unhealthy", "a healthy\nb healthy", false},
		"an unhealthy gateway is replaced": {"a healthy\nb unhealthy\n", "healthy", "new1 healthy\nnew2 healthy", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			state := filepath.Join(t.TempDir(), "state")
			if err := os.WriteFile(state, []byte(c.before), 0o600); err != nil {
				t.Fatal(err)
			}
			cmd := exec.Command(harness.Path("deploy/rolling.sh"))
			cmd.Env = append(os.Environ(), "PATH="+fakeDocker+":"+os.Getenv("PATH"), "STATE="+state, "NEW="+c.health, "HEALTH_TIMEOUT=1", "COMPOSE=docker compose")
			if out, err := cmd.CombinedOutput(); (err == nil) != c.succeeds {
				t.Errorf("rolling.sh: %v\n%s", err, out)
			}
			after, err := os.ReadFile(state)
			if err != nil {
				t.Fatal(err)
			}
			if got := strings.TrimSpace(string(after)); got != c.after {
				t.Errorf("the containers are %q, want %q", got, c.after)
			}
		})
	}
}

// Docker Compose sets every variable of config.yaml, or passes it on.
func TestComposePassesVariablesOn(t *testing.T) {
	t.Parallel()
	config, err := os.ReadFile(harness.Path("config.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile(harness.Path("docker-compose.yml"))
	if err != nil {
		t.Fatal(err)
	}
	var compose struct {
		Services map[string]struct {
			Environment map[string]any `yaml:"environment"`
		} `yaml:"services"`
	}
	if err := yaml.Unmarshal(raw, &compose); err != nil {
		t.Fatal(err)
	}
	for _, match := range regexp.MustCompile(`\$\{([A-Z_]+):-`).FindAllStringSubmatch(string(config), -1) {
		if _, ok := compose.Services["gateway"].Environment[match[1]]; !ok && match[1] != "NAME" { // NAME is in a comment
			t.Errorf("docker-compose.yml does not pass %s on to the gateway", match[1])
		}
	}
}

// The first layer of the Dockerfile downloads all modules, so that a rebuild after a change of the code needs no
// network.
func TestDockerfileDownloadsAllModulesFirst(t *testing.T) {
	t.Parallel()
	modules := func(packages ...string) []string {
		args := []string{"list", "-buildvcs=false", "-pgo=off", "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}}{{end}}{{end}}"}
		cmd := exec.Command("go", append(args, packages...)...)
		cmd.Dir, cmd.Env = harness.Path("."), append(os.Environ(), "GOOS=linux")
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("go list %v: %v", packages, err)
		}
		return slices.Compact(slices.Sorted(strings.FieldsSeq(string(out))))
	}
	_, layer, _ := strings.Cut(read(t, "deploy/Dockerfile"), "-tags nethttpomithttp2,grpcnotrace")
	layer, _, _ = strings.Cut(layer, "\n\n")
	downloaded := modules(strings.Fields(strings.ReplaceAll(layer, `\`, ""))...)
	for _, needed := range modules("./cmd/gateway", "./cmd/echo") {
		if !slices.Contains(downloaded, needed) {
			t.Errorf("the first layer of deploy/Dockerfile compiles no package of %s", needed)
		}
	}
}
