package docs

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The middleware guide works in a module outside this repository. TestGuides cannot follow it, because the go command
// needs the network and its caches.
func TestMiddlewareGuide(t *testing.T) {
	t.Parallel()
	harness.Require(t, "middleware guide", "bash", "curl", "jq")

	const guide = "docs/guides/middleware.md"
	clone := harness.Path(".")
	commands := harness.CommandBlocks(t, filepath.Join(clone, guide), "Add a middleware")
	if len(commands) != 2 {
		t.Fatalf("got %d blocks of commands, want one that starts the gateway and one with requests", len(commands))
	}

	// Save the files of the guide, with free ports and with the path of this repository. All its steps are files: its
	// commands are in blocks without a language.
	dir := t.TempDir()
	ports := testutil.Ports(t, 2)
	gateway := testutil.Loopback(ports[0])
	upstream := testutil.Loopback(ports[1])
	adapt := strings.NewReplacer(
		"=../gateway", "="+clone,
		"127.0.0.1:8080", gateway,
		"127.0.0.1:9001", upstream,
		"routes:", fmt.Sprintf("server: {host: 127.0.0.1, port: %d}\nadmin: off\nroutes:", ports[0]),
	).Replace
	for _, s := range parseSteps(read(t, guide)) {
		if err := os.WriteFile(filepath.Join(dir, s.file), []byte(adapt(s.text)), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	// The first block builds and starts the servers, and the second one sends requests.
	runScript(t, dir, adapt(commands[0]))
	harness.WaitForServer(t, upstream)
	harness.WaitForServer(t, gateway)
	output := collapseSpace(runScript(t, dir, adapt(commands[1])))
	if !strings.Contains(read(t, guide), "```text\n"+output+"```") {
		t.Errorf("the guide does not show what its requests print:\n%s", output)
	}

	// The middleware of the guide checks X-Tenant. A second such header must not get past it.
	const twoTenants = "GET /orders/1 HTTP/1.1\r\nHost: a\r\nX-Tenant: acme\r\nX-Tenant: forged\r\n\r\n"
	resp := harness.RequestRaw(t, gateway, twoTenants)
	if !strings.Contains(resp.Body, `"X-Tenant":["acme"]`) {
		t.Errorf("the upstream got %s, want only the tenant that the middleware has checked", resp.Body)
	}

	// The check of a configuration with a typo must fail (hence the "!"), and name the middleware that the binary has.
	output = runScript(t, dir, "sed s/tenant/tennant/ config.yaml >typo.yaml; ! ./my-gateway check typo.yaml")
	if want := `must be a middleware in this binary (tenant), got "tennant"`; !strings.Contains(output, want) {
		t.Errorf("got %q for a misspelled middleware, want %q", output, want)
	}

	// The larger example and its tests can be copied into such a module: they import nothing internal.
	runScript(t, dir, fmt.Sprintf("cp -r %q example && go list -deps -test ./example", clone+"/cmd/custom-gateway"))
}

// With the two Go files of the guide, the gateway compiles and accepts a configuration that uses their middleware. An
// overlay adds the files, so that this repository stays unchanged.
func TestMiddlewareInsideTheRepository(t *testing.T) {
	t.Parallel()

	_, section, _ := strings.Cut(read(t, "docs/guides/middleware.md"), "## Add one inside this repository")
	sources := captures("(?s)```go\n(.*?)```", section)
	if len(sources) != 2 {
		t.Fatalf("got %d Go files, want 2", len(sources))
	}

	dir := t.TempDir()
	clone := harness.Path(".")
	files := map[string]string{
		"stamp.go": sources[0],
		"main.go":  sources[1],
		// The first file of the guide is new and has the middleware "stamp". The second replaces main.go.
		"overlay.json": fmt.Sprintf(`{"Replace": {"cmd/gateway/middleware/stamp.go": %q, "cmd/gateway/main.go": %q}}`,
			dir+"/stamp.go", dir+"/main.go"),
		"config.yaml": "defaults: {middleware: [stamp]}\nroutes: [{path: /a, respond: {}}]",
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	check := fmt.Sprintf("go run -overlay %q ./cmd/gateway check %q", dir+"/overlay.json", dir+"/config.yaml")
	runScript(t, clone, check) // fails the test unless the command succeeds
}

// runScript returns the output of commands that must succeed. Their background jobs run until the test ends.
func runScript(t *testing.T, dir, script string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "output") // background jobs would keep a pipe open
	cmd := exec.Command("bash", "-ec", `exec >"$0" 2>&1; `+script, file)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(),
		"GOFLAGS=-ldflags=-w", // as in make test, to use its build cache
		"STATE_DIRECTORY="+t.TempDir())
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) })
	err := cmd.Wait()
	output, _ := os.ReadFile(file)
	if err != nil {
		t.Fatalf("%s\n%v:\n%s", script, err, output)
	}
	return string(output)
}
