package cli_test

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/creack/pty"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestHelpAndCompletion(t *testing.T) {
	t.Parallel()
	expectOutput(t, exitOK, `(?s)-config FILE.*Exit codes.*ADMIN_TOKEN.*\n  status `, "--help")
	expectOutput(t, exitOK, `(?s)gateway keys add NAME.*--claim NAME=VALUE`, "help", "keys", "add")
	expectOutput(t, exitOK, `__start_gateway`, "completion", "bash")
	expectOutput(t, exitUsage, `one of bash, fish, powershell, zsh, got "csh"`, "completion", "csh")
	expectOutput(t, exitUsage, `unknown command "bogus"`, "help", "bogus")
	expectOutput(t, exitOK, `^rotate\t`, "__complete", "keys", "ro") // what a shell runs for the tab key
	expectOutput(t, exitUsage, `Did you mean this\?\s+status`, "stats")
}

func TestVersionNamesTheCommitAndTheGoRelease(t *testing.T) {
	t.Parallel()
	pattern := `^gateway \S+ \(commit \S+, ` + regexp.QuoteMeta(runtime.Version()) + ` \w+/\w+\)\n$`
	line := expectOutput(t, exitOK, pattern, "version")

	sameLine := "^" + regexp.QuoteMeta(line) + "\n$"
	expectOutput(t, exitOK, sameLine, "--version")
	expectOutput(t, exitOK, sameLine, "-version")
}

func TestExitCodes(t *testing.T) {
	t.Parallel()
	valid := writeConfig(t, `routes: [{path: /a, upstream: "http://127.0.0.1:1"}]`)
	invalid := writeConfig(t, "routes: 5\n")
	withoutPaths := strings.NewReplacer(valid, "valid", invalid, "invalid")
	f := func(want int, args ...string) {
		t.Helper()
		t.Run(testutil.CaseName(withoutPaths.Replace(strings.Join(args, " "))), func(t *testing.T) {
			t.Helper()
			out := harness.Run(t, nil, args...)
			if out.Code != want {
				t.Errorf("%v: got exit code %d, want %d: %s%s", args, out.Code, want, out.Stdout, out.Stderr)
			}
			if want != exitOK && out.Stderr == "" {
				t.Errorf("%v: got exit code %d and nothing on stderr", args, out.Code)
			}
		})
	}

	// Commands that read a file.
	f(exitOK, "check", valid)
	f(exitOK, "check", "--config", valid)
	f(exitOK, "check", "-c", valid)
	f(exitFailure, "check", invalid)
	f(exitFailure, "check", invalid+".missing")
	f(exitFailure, "-config", invalid) // without a command, the gateway runs
	f(exitFailure, "-config="+invalid)
	f(exitFailure, "run", "--config", invalid)
	f(exitFailure, "token", "alice", "--config", invalid)
	f(exitFailure, "token", "alice", "--config", valid) // there is no secret
	f(exitFailure, "healthcheck", "--config", invalid+".missing")
	f(exitOK, "diff", valid, valid)
	f(exitFailure, "diff", valid, invalid)
	f(exitUsage, "diff", valid)

	// Commands for the admin port, and for credentials.
	f(exitOK, "admins", "generate", "ann@example.com", "--role", "operator")
	f(exitFailure, "keys", "list", "--admin", "127.0.0.1:1")    // nothing listens there
	f(exitUsage, "admins", "generate", "ann", "--role", "root") // there is no such role
	f(exitUsage, "status", "--admin", "")
	f(exitUsage, "status", "--admin", "ftp://a")
	f(exitUsage, "keys")
	f(exitUsage, "keys", "ad", "a")
	f(exitUsage, "keys", "delete", "")
	f(exitUsage, "keys", "update", "a") // nothing to change
	f(exitUsage, "keys", "add", "a", "--expires", "soon")
	f(exitUsage, "keys", "add", "a", "--claim", "pro")         // not NAME=VALUE
	f(exitUsage, "keys", "generate", "a", "--scope", "orders") // the key would not have it
	f(exitUsage, "token", "alice", "--ttl", "0s")
	f(exitUsage, "token", "alice", "--ttl", "999999d")
	f(exitUsage, "cache", "purge")                      // does not say what to purge
	f(exitUsage, "revoke", "--user", "a", "--jti", "b") // only one of the two is allowed

	// Flags and arguments that are missing, unknown or too many.
	f(exitUsage, "proxy")
	f(exitUsage, "proxy", "--to", "no-url")
	f(exitUsage, "proxy", "--to", "http://a", "--rate", "5") // lacks a period, as in 5/s
	f(exitUsage, "--nope")
	f(exitUsage, "-healthcheck")                    // once a flag, now a command
	f(exitFailure, "check")                         // there is no config.yaml
	f(exitUsage, "check", valid, "--config", valid) // the file is named twice
	f(exitUsage, "argument")
	f(exitUsage, "") // a script with an unset variable must not start a node
	f(exitUsage, "check", valid, "argument")
}

// Each command gets a file that it cannot use. That the error names this file shows that it was the one chosen.
func TestFileAsArgumentOrFlag(t *testing.T) {
	t.Parallel()
	invalid := writeConfig(t, "routes: 5\n")
	for _, command := range []string{"run", "check"} {
		for _, form := range [][]string{{invalid}, {"--config", invalid}, {"-c", invalid}} {
			expectOutput(t, exitFailure, `gateway.yaml:1:9: error: routes`, append([]string{command}, form...)...)
		}
	}

	expectOutput(t, exitFailure, `missing.yaml`, "healthcheck", "missing.yaml")
}

// healthcheck finds the running node by the server section, however broken the rest of the file is. Otherwise, Docker
// would replace all nodes after a typo, and the new ones could not start.
func TestHealthcheckWithInvalidFile(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, harness.Config{}.YAML())
	host, port, _ := strings.Cut(node.Addr, ":")

	for _, text := range []string{
		// An unknown key, and an invalid value.
		"server: {host: " + host + ", port: " + port + ", prot: 1}\nroutes: 5\n",

		// A syntax error before the server section, which has an empty line or ends the file.
		"jwt: {secret: x\nserver:\n  host: " + host + "\n\n  port: " + port + "\nroutes: []\n",
		"jwt: {secret: x\nserver:\n  host: " + host + "\n  port: " + port,
	} {
		if out := harness.Run(t, nil, "healthcheck", "--config", writeConfig(t, text)); out.Code != exitOK {
			t.Errorf("got exit code %d, want 0: %s", out.Code, out.Stderr)
		}
	}
}

// A route can replace /health. Whether the target of its redirect responds says nothing about the node.
func TestHealthcheckFollowsNoRedirect(t *testing.T) {
	t.Parallel()
	closed := testutil.Loopback(testutil.Ports(t, 1)[0])
	upstream := harness.StartUpstream(t)
	upstream.Handle(http.RedirectHandler("http://"+closed, http.StatusFound).ServeHTTP)
	node := harness.Start(t, harness.Config{Sections: `routes: [{path: /health, upstream: "${UPSTREAM}"}]`}.YAML(),
		"UPSTREAM="+upstream.URL)
	host, port, _ := strings.Cut(node.Addr, ":")

	out := harness.Run(t, nil, "healthcheck", writeConfig(t, "server: {host: "+host+", port: "+port+"}"))

	if out.Code != exitOK {
		t.Errorf("got exit code %d, want 0: %s", out.Code, out.Stderr)
	}
}

// An overloaded node does not accept connections to its data port. Docker Swarm would kill it for a failed check.
func TestHealthcheckTellsAnOverloadedNodeFromAStuckOne(t *testing.T) {
	t.Parallel()
	_, responding, _ := strings.Cut(harness.Start(t, harness.Config{}.YAML()).Admin, ":")
	closed := strconv.Itoa(testutil.Ports(t, 1)[0])

	neverAccepts := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = neverAccepts.Close() })
	_, waiting, _ := strings.Cut(neverAccepts.Addr().String(), ":")

	tests := []struct {
		name                string
		dataPort, adminPort string
		rest                string // of the file
		want                int
	}{
		{name: "overloaded", dataPort: waiting, adminPort: responding, want: exitOK},
		{name: "overloaded with a typo", dataPort: waiting, adminPort: responding, rest: "routes: [", want: exitOK},
		{name: "stuck", dataPort: waiting, adminPort: waiting, want: exitFailure},
		{name: "the data port is closed", dataPort: closed, adminPort: responding, want: exitFailure},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			path := writeConfig(t, `
server: {host: 127.0.0.1, port: `+test.dataPort+`}
admin: {host: 127.0.0.1, port: `+test.adminPort+`}
`+test.rest)

			if out := harness.Run(t, nil, "healthcheck", path); out.Code != test.want {
				t.Errorf("got exit code %d, want %d: %s", out.Code, test.want, out.Stderr)
			}
		})
	}
}

func TestTokenHasTheScopesClaimsAndLifetimeOfItsFlags(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, harness.Config{Sections: `
routes:
  - path: /a
    auth_required: true
    require: {scope: "read write", claims: {team: "a,b"}}
    respond: {}
`}.YAML())
	issueAndUse := func(wantStatus int, flags ...string) string {
		t.Helper()
		const onlyAJWT = `^[\w-]+\.[\w-]+\.[\w-]+\n$`
		token := expectOutput(t, exitOK, onlyAJWT, append([]string{"token", "ann", "--config", node.File}, flags...)...)
		if got := node.Get("/a", "Authorization", "Bearer "+token).Status; got != wantStatus {
			t.Errorf("%v: got status %d, want %d", flags, got, wantStatus)
		}
		return token
	}

	// The route needs both scopes, and the claim, whose comma must not split it.
	issueAndUse(403, "--scope", "read", "--claim", "team=a,b")
	issueAndUse(403, "--scope", "read", "--scope", "write")
	token := issueAndUse(200, "--scope", "read", "--scope", "write", "--claim", "team=a,b", "--ttl", "30d")

	var claims struct{ Iat, Exp int64 }
	payload, _ := base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1])
	if err := json.Unmarshal(payload, &claims); err != nil || claims.Exp-claims.Iat != 30*24*3600 {
		t.Errorf("got %s and %v, want a lifetime of 30 days", payload, err)
	}
}

// gateway proxy needs no file, no temporary directory and no secret, even in production. It opens no admin port.
func TestProxyForwardsEveryPathUpToItsRate(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	var log testutil.Buffer
	cmd := harness.Command([]string{"TMPDIR=/missing", "GATEWAY_ENV=production"},
		"proxy", "--to", upstream.URL, "--host", "127.0.0.1", "--port", "0", "--rate", "2/d")
	cmd.Stdout = &log
	cmd.Stderr = &log
	cmd.Dir = t.TempDir()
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

	// Paths that are otherwise built in belong to the upstream, and use up the two requests of the day.
	expectGet := func(path string, want int) {
		t.Helper()
		if got := harness.Request(t, "GET", "http://"+serving.Addr+path, "").Status; got != want {
			t.Errorf("%s: got status %d, want %d", path, got, want)
		}
	}
	expectGet("/ready", 200)
	expectGet("/metrics", 200)
	expectGet("/a", 429)

	if upstream.Count() != 2 {
		t.Errorf("the upstream got %d requests, want 2", upstream.Count())
	}
	if serving.Admin != "off" {
		t.Errorf("the admin port is %s, want off", serving.Admin)
	}
}

func TestAdminPortWithoutATokenIsReadOnly(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
routes: {path: /, respond: true}
`)

	expectOutput(t, exitOK, `^ok: 1 node, 1 route\n`, "status", "--admin", node.Admin)
	expectOutput(t, exitFailure, `read-only without admin.token`, "keys", "add", "a", "--admin", node.Admin)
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
		got := runOnTerminal(t, []string{env}, "check", invalid)
		if strings.Contains(got, escape) || !strings.Contains(got, "routes[0]: must be a section") {
			t.Errorf("%s: got %q, want the error without colors", env, got)
		}
	}

	if out := harness.Run(t, []string{"TERM=xterm"}, "check", invalid); strings.Contains(out.Stderr, escape) {
		t.Errorf("got colors in a pipe: %q", out.Stderr)
	}
}

// A proxy in front of the admin port can respond with JSON of its own, which must not be read as an empty result.
func TestErrorOfAProxyIsNoSuccess(t *testing.T) {
	t.Parallel()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusForbidden)
		_, _ = io.WriteString(w, `{"message": "ask the platform team"}`)
	}))
	defer proxy.Close()

	for _, command := range []string{"status", "keys list", "keys delete shop"} {
		args := append(strings.Fields(command), "--admin", proxy.URL)
		expectOutput(t, exitFailure, `403 Forbidden: .*ask the platform team`, args...)
	}
}
