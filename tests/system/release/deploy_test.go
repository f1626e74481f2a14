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
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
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
			writeFile(t, state, c.before)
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

// A rolling restart that fails must not leave Redis open, and the old gateways still need their password.
func TestRollingRestartOnlyAddsARedisPassword(t *testing.T) {
	t.Parallel()
	f := func(oldPassword, newPassword, want string) {
		t.Helper()
		state := filepath.Join(t.TempDir(), "state")
		writeFile(t, state, "a healthy\n")
		writeFile(t, state+".acl", "")

		cmd := exec.Command(harness.Path("deploy/rolling.sh"))
		cmd.Env = append(os.Environ(), "PATH="+harness.Path("tests/system/release/testdata/rolling")+":"+os.Getenv("PATH"),
			"STATE="+state, "NEW=unhealthy", "HEALTH_TIMEOUT=1", "COMPOSE=docker compose",
			"OLD_PASSWORD="+oldPassword, "NEW_PASSWORD="+newPassword)
		if out, _ := cmd.CombinedOutput(); !strings.Contains(string(out), "a new gateway is not healthy") {
			t.Fatalf("rolling.sh has not given up:\n%s", out)
		}

		if got := string(testutil.Must(os.ReadFile(state + ".acl"))); got != want {
			t.Errorf("from %q to %q: Redis has got the rule %q, want %q", oldPassword, newPassword, got, want)
		}
	}
	f("old", "new", ">new")
	f("old", "", "")
	f("", "new", "") // a first password would lock the old gateways out
}

// An old gateway with an open stream takes over two minutes to stop, which must not look like a script that hangs.
func TestRollingRestartSaysWhatItWaitsFor(t *testing.T) {
	t.Parallel()
	state := filepath.Join(t.TempDir(), "state")
	writeFile(t, state, "a healthy\nb healthy\n")

	cmd := exec.Command(harness.Path("deploy/rolling.sh"))
	cmd.Env = append(os.Environ(), "PATH="+harness.Path("tests/system/release/testdata/rolling")+":"+os.Getenv("PATH"),
		"STATE="+state, "NEW=healthy", "HEALTH_TIMEOUT=60", "COMPOSE=docker compose")
	got := string(testutil.Must(cmd.CombinedOutput()))

	const want = `rolling: 1 of 2: waiting up to 60 s for a new gateway to be healthy
rolling: 1 of 2: waiting up to 140 s for the requests, streams and WebSockets of an old one to end
rolling: 2 of 2: waiting up to 60 s for a new gateway to be healthy
rolling: 2 of 2: waiting up to 140 s for the requests, streams and WebSockets of an old one to end
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

// Git for Windows converts line endings by default, and the shell in nginx's container cannot run such a script.
func TestCheckoutOnWindowsHasUnixLineEndings(t *testing.T) {
	t.Parallel()
	harness.Require(t, "a checkout as on Windows", "git")
	dir := t.TempDir()

	checkout := exec.Command("git", "-c", "core.autocrlf=true", "checkout-index", "--all", "--prefix", dir+"/")
	checkout.Dir = harness.Path(".")
	if out, err := checkout.CombinedOutput(); err != nil {
		t.Fatalf("cannot check out the files: %v\n%s", err, out)
	}

	for _, name := range []string{"deploy/nginx/start.sh", "deploy/rolling.sh", "deploy/Dockerfile", "Makefile"} {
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
