package cli_test

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/creack/pty"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) { harness.Main(m) }

// writeConfig writes a configuration file and returns its path.
func writeConfig(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "gateway.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// expect runs a command, and returns its stdout without the line break. pattern must match stdout followed by stderr.
func expect(t *testing.T, env []string, code int, pattern string, args ...string) string {
	t.Helper()
	out := harness.Run(t, env, args...)
	if out.Code != code || !regexp.MustCompile(pattern).MatchString(out.Stdout+out.Stderr) {
		t.Errorf("%v: got exit code %d and\n%s%s\nwant %d and %s", args, out.Code, out.Stdout, out.Stderr, code, pattern)
	}
	return strings.TrimSpace(out.Stdout)
}

func TestHelpAndCompletion(t *testing.T) {
	t.Parallel()
	expect(t, nil, 0, `(?s)-config FILE.*Exit codes.*ADMIN_TOKEN.*\n  status `, "--help")
	expect(t, nil, 0, `(?s)gateway keys add NAME.*--claim NAME=VALUE`, "help", "keys", "add")
	expect(t, nil, 0, `__start_gateway`, "completion", "bash")
	expect(t, nil, 2, `one of bash, fish, powershell, zsh, got "csh"`, "completion", "csh")
	expect(t, nil, 2, `unknown command "bogus"`, "help", "bogus")
	expect(t, nil, 0, `^rotate\t`, "__complete", "keys", "ro")
	expect(t, nil, 2, `Did you mean this\?\s+status`, "stats")
}

func TestVersion(t *testing.T) {
	t.Parallel()
	out := harness.Run(t, nil, "version")
	line := regexp.MustCompile(`^gateway \S+ \(commit \S+, (go\S+) \w+/\w+\)\n$`).FindStringSubmatch(out.Stdout)
	if out.Code != 0 || line == nil || line[1] != runtime.Version() {
		t.Errorf("got exit code %d and %q, want 0 and a line with version, commit and %s", out.Code, out.Stdout, runtime.Version())
	}
	expect(t, nil, 0, "^"+regexp.QuoteMeta(out.Stdout)+"$", "--version")
	expect(t, nil, 0, "^"+regexp.QuoteMeta(out.Stdout)+"$", "-version")
}

func TestExitCodes(t *testing.T) {
	t.Parallel()
	valid := writeConfig(t, "routes: [{path: /a, upstream: \"http://127.0.0.1:1\"}]\n")
	invalid := writeConfig(t, "routes: 5\n")
	f := func(want int, args ...string) {
		t.Helper()
		t.Run(testutil.CaseName(strings.NewReplacer(valid, "valid", invalid, "invalid").Replace(strings.Join(args, " "))), func(t *testing.T) {
			t.Helper()
			out := harness.Run(t, nil, args...)
			if out.Code != want {
				t.Errorf("%v: got exit code %d, want %d: %s%s", args, out.Code, want, out.Stdout, out.Stderr)
			}
			if want != 0 && out.Stderr == "" {
				t.Errorf("%v: got exit code %d and nothing on stderr", args, out.Code)
			}
		})
	}
	f(0, "check", valid)
	f(0, "check", "--config", valid)
	f(0, "check", "-c", valid)
	f(1, "check", invalid)
	f(1, "check", invalid+".missing")
	f(1, "-config", invalid)
	f(1, "-config="+invalid)
	f(1, "run", "--config", invalid)
	f(1, "token", "alice", "--config", invalid)
	f(1, "token", "alice", "--config", valid) // there is no secret
	f(1, "healthcheck", "--config", invalid+".missing")
	f(0, "diff", valid, valid)
	f(1, "diff", valid, invalid)
	f(2, "diff", valid)
	f(0, "admins", "generate", "ann@example.com", "--role", "operator")
	f(1, "keys", "list", "--admin", "127.0.0.1:1")
	f(2, "admins", "generate", "ann", "--role", "root")
	f(2, "status", "--admin", "")
	f(2, "status", "--admin", "ftp://a")
	f(2, "keys")
	f(2, "keys", "ad", "a")
	f(2, "keys", "delete", "")
	f(2, "keys", "update", "a")
	f(2, "keys", "add", "a", "--expires", "soon")
	f(2, "keys", "add", "a", "--claim", "pro")
	f(2, "keys", "generate", "a", "--scope", "orders") // the key would not have it
	f(2, "token", "alice", "--ttl", "0s")
	f(2, "token", "alice", "--ttl", "999999d")
	f(2, "cache", "purge")
	f(2, "revoke", "--user", "a", "--jti", "b")
	f(2, "proxy")
	f(2, "proxy", "--to", "no-url")
	f(2, "proxy", "--to", "http://a", "--rate", "5")
	f(2, "--nope")
	f(2, "-healthcheck")
	f(1, "check") // there is no config.yaml
	f(2, "check", valid, "--config", valid)
	f(2, "argument")
	f(2, "") // a script with an unset variable must not start a node
	f(2, "check", valid, "argument")
}

func TestFileAsArgumentOrFlag(t *testing.T) {
	t.Parallel()
	invalid := writeConfig(t, "routes: 5\n")
	for _, command := range []string{"run", "check"} {
		for _, form := range [][]string{{invalid}, {"--config", invalid}, {"-c", invalid}} {
			expect(t, nil, 1, `gateway.yaml:1:9: error: routes`, append([]string{command}, form...)...)
		}
	}
	expect(t, nil, 1, `missing.yaml`, "healthcheck", "missing.yaml")
}

// Otherwise, Docker would replace all nodes after a typo, and the new ones could not start.
func TestHealthcheckWithInvalidFile(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, harness.Config{}.YAML())
	host, port, _ := strings.Cut(node.Addr, ":")
	for _, text := range []string{
		"server: {host: " + host + ", port: " + port + ", prot: 1}\nroutes: 5\n",
		"jwt: {secret: x\nserver:\n  host: " + host + "\n\n  port: " + port + "\nroutes: []\n",
		"jwt: {secret: x\nserver:\n  host: " + host + "\n  port: " + port,
	} {
		if out := harness.Run(t, nil, "healthcheck", "--config", writeConfig(t, text)); out.Code != 0 {
			t.Errorf("got exit code %d, want 0: %s", out.Code, out.Stderr)
		}
	}
}

func TestToken(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, harness.Config{Routes: []string{
		`path: /a, auth_required: true, require: {scope: "read write", claims: {team: "a,b"}}, respond: {}`,
	}}.YAML())
	issue := func(status int, flags ...string) string {
		t.Helper()
		token := expect(t, nil, 0, `^[\w-]+\.[\w-]+\.[\w-]+\n$`, append([]string{"token", "ann", "--config", node.File}, flags...)...)
		if got := node.Get("/a", "Authorization", "Bearer "+token).Status; got != status {
			t.Errorf("%v: got status %d, want %d", flags, got, status)
		}
		return token
	}
	issue(403, "--scope", "read", "--claim", "team=a,b")
	issue(403, "--scope", "read", "--scope", "write")
	token := issue(200, "--scope", "read", "--scope", "write", "--claim", "team=a,b", "--ttl", "30d")
	var claims struct{ Iat, Exp int64 }
	payload, _ := base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1])
	if err := json.Unmarshal(payload, &claims); err != nil || claims.Exp-claims.Iat != 30*24*3600 {
		t.Errorf("got %s and %v, want a lifetime of 30 days", payload, err)
	}
}

func TestProxy(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	var log testutil.Buffer
	cmd := harness.Command([]string{"TMPDIR=/missing", "GATEWAY_ENV=production"},
		"proxy", "--to", upstream.URL, "--host", "127.0.0.1", "--port", "0", "--rate", "2/d")
	cmd.Stdout, cmd.Stderr, cmd.Dir = &log, &log, t.TempDir()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()); err != nil {
			t.Errorf("%v:\n%s", err, log.String())
		}
	}()
	var serving struct{ Addr, Admin string }
	testutil.Eventually(t, "the proxy logs its addresses", func() bool {
		return json.Unmarshal([]byte(log.Line(`"message":"serving"`)), &serving) == nil
	})
	for i, path := range []string{"/ready", "/metrics", "/a"} {
		if got, want := harness.Request(t, "GET", "http://"+serving.Addr+path, "").Status, []int{200, 200, 429}[i]; got != want {
			t.Errorf("%s: got status %d, want %d", path, got, want)
		}
	}
	if upstream.Count() != 2 {
		t.Errorf("the upstream got %d requests, want 2", upstream.Count())
	}
	if serving.Admin != "off" {
		t.Errorf("the admin port is %s, want off", serving.Admin)
	}
}

func TestAdminPortWithoutATokenIsReadOnly(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, "server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}\nadmin: {port: 0}\nroutes: {path: /, respond: true}")
	expect(t, nil, 0, `^ok: 1 node, 1 route\n`, "status", "--admin", n.Admin)
	expect(t, nil, 1, `read-only without admin.token`, "keys", "add", "a", "--admin", n.Admin)
}

// runOnTerminal returns what the gateway prints to a terminal.
func runOnTerminal(t *testing.T, env []string, args ...string) string {
	t.Helper()
	cmd := harness.Command(append([]string{"TERM=xterm"}, env...), args...)
	terminal, err := pty.Start(cmd)
	if err != nil {
		t.Fatal(err)
	}
	defer terminal.Close()
	var out strings.Builder
	buffer := make([]byte, 4096)
	for {
		n, err := terminal.Read(buffer)
		out.Write(buffer[:n])
		if err != nil { // EIO: the process has ended
			_ = cmd.Wait() // its exit code is tested elsewhere
			return out.String()
		}
	}
}

func TestColorOnlyOnTerminal(t *testing.T) {
	t.Parallel()
	invalid := writeConfig(t, "routes: 5\n")
	const escape = "\x1b["
	if got := runOnTerminal(t, nil, "check", invalid); !strings.Contains(got, escape) {
		t.Errorf("got no colors on a terminal: %q", got)
	}
	for _, env := range []string{"NO_COLOR=1", "TERM=dumb"} {
		if got := runOnTerminal(t, []string{env}, "check", invalid); strings.Contains(got, escape) || !strings.Contains(got, "routes[0]: must be a section") {
			t.Errorf("%s: got %q, want the error without colors", env, got)
		}
	}
	if out := harness.Run(t, []string{"TERM=xterm"}, "check", invalid); strings.Contains(out.Stderr, escape) {
		t.Errorf("got colors in a pipe: %q", out.Stderr)
	}
}

func TestErrorOfAProxyIsNoSuccess(t *testing.T) {
	t.Parallel()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusForbidden)
		_, _ = io.WriteString(w, `{"message": "ask the platform team"}`)
	}))
	defer proxy.Close()
	for _, command := range []string{"status", "keys list", "keys delete shop"} {
		expect(t, nil, 1, `403 Forbidden: .*ask the platform team`, append(strings.Fields(command), "--admin", proxy.URL)...)
	}
}
