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

// rollingRestart returns a command that runs deploy/rolling.sh with the fake Docker of testdata/rolling. That Docker
// keeps a line "name health" for each container in the file state, and the ACL rules for Redis in state.acl. It
// calls new containers new1, new2 and so on, and gives them the health in NEW. HEALTH_TIMEOUT is how many seconds the
// script waits for one to be healthy. Redis runs with OLD_PASSWORD, and .env has NEW_PASSWORD.
func rollingRestart(state string, env ...string) *exec.Cmd {
	cmd := exec.Command(harness.Path("deploy/rolling.sh"))
	cmd.Env = append(os.Environ(),
		"PATH="+harness.Path("tests/system/release/testdata/rolling")+":"+os.Getenv("PATH"),
		"COMPOSE=docker compose",
		"STATE="+state,
	)
	cmd.Env = append(cmd.Env, env...)
	return cmd
}

// deploy/rolling.sh replaces gateways only by healthy ones. It removes a new gateway that does not become healthy, so
// that it can be run again.
func TestRollingRestartKeepsHealthyGateways(t *testing.T) {
	t.Parallel()

	tests := []struct {
		name       string
		containers string
		newHealth  string

		wantContainers string
		wantFailure    bool
	}{
		{
			name:           "new gateways are healthy",
			containers:     "a healthy\nb healthy\n",
			newHealth:      "healthy",
			wantContainers: "new1 healthy\nnew2 healthy",
		},
		{
			name:           "new gateways are unhealthy",
			containers:     "a healthy\nb healthy\n",
			newHealth:      "unhealthy",
			wantContainers: "a healthy\nb healthy",
			wantFailure:    true,
		},
		{
			name:           "an unhealthy gateway is replaced",
			containers:     "a healthy\nb unhealthy\n",
			newHealth:      "healthy",
			wantContainers: "new1 healthy\nnew2 healthy",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			state := filepath.Join(t.TempDir(), "state")
			writeFile(t, state, test.containers)

			output, err := rollingRestart(state, "NEW="+test.newHealth, "HEALTH_TIMEOUT=1").CombinedOutput()

			if (err != nil) != test.wantFailure {
				t.Errorf("got the error %v, want a failure: %t\n%s", err, test.wantFailure, output)
			}
			if got := strings.TrimSpace(string(testutil.Must(os.ReadFile(state)))); got != test.wantContainers {
				t.Errorf("the containers are %q, want %q", got, test.wantContainers)
			}
		})
	}
}

// A rolling restart that fails must not leave Redis open, and the old gateways still need their password.
func TestRollingRestartOnlyAddsARedisPassword(t *testing.T) {
	t.Parallel()

	// want is the ACL rule that Redis gets before the restart fails. ">new" adds the password new.
	f := func(oldPassword, newPassword, want string) {
		t.Helper()
		state := filepath.Join(t.TempDir(), "state")
		writeFile(t, state, "a healthy\n")
		writeFile(t, state+".acl", "") // it stays empty if Redis gets no rule

		cmd := rollingRestart(state, "NEW=unhealthy", "HEALTH_TIMEOUT=1",
			"OLD_PASSWORD="+oldPassword, "NEW_PASSWORD="+newPassword)
		if out, _ := cmd.CombinedOutput(); !strings.Contains(string(out), "a new gateway is not healthy") {
			t.Fatalf("rolling.sh has not given up:\n%s", out)
		}

		if got := string(testutil.Must(os.ReadFile(state + ".acl"))); got != want {
			t.Errorf("from %q to %q: Redis has got the rule %q, want %q", oldPassword, newPassword, got, want)
		}
	}
	f("old", "new", ">new")
	f("old", "", "") // no rule that removes the password, so Redis stays closed
	f("", "new", "") // a first password would lock the old gateways out
}

// An old gateway with an open stream takes over two minutes to stop, which must not look like a script that hangs. The
// script gives it 140 s, as stop_grace_period in docker-compose.yml does.
func TestRollingRestartSaysWhatItWaitsFor(t *testing.T) {
	t.Parallel()
	state := filepath.Join(t.TempDir(), "state")
	writeFile(t, state, "a healthy\nb healthy\n")

	cmd := rollingRestart(state, "NEW=healthy", "HEALTH_TIMEOUT=60")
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
	args := []string{"list", "-buildvcs=false", "-pgo=off", "-deps", "-f", format}
	cmd := exec.Command("go", append(args, packages...)...)
	cmd.Dir = harness.Path(".")
	cmd.Env = append(os.Environ(), "GOOS=linux")

	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list %v: %v", packages, err)
	}
	return slices.Compact(slices.Sorted(strings.FieldsSeq(string(out))))
}
