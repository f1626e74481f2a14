package cli_test

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/creack/pty"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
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

func TestHelpFitsTerminal(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"-h", "-help", "--help"} {
		out := harness.Run(t, nil, flag)
		if out.Code != 0 || out.Stderr != "" {
			t.Errorf("%s: got exit code %d and stderr %q, want 0 and nothing", flag, out.Code, out.Stderr)
		}
		lines := strings.Split(strings.TrimSuffix(out.Stdout, "\n"), "\n")
		if len(lines) > 24 {
			t.Errorf("%s: got %d lines, want at most 24", flag, len(lines))
		}
		for _, line := range lines {
			if n := utf8.RuneCountInString(line); n > 80 {
				t.Errorf("%s: got a line of %d columns, want at most 80: %s", flag, n, line)
			}
		}
		for _, want := range []string{"-config", "-check", "-token", "-push", "-to", "-healthcheck", "-version", "exit codes", "ADMIN_TOKEN"} {
			if !strings.Contains(out.Stdout, want) {
				t.Errorf("%s does not mention %s", flag, want)
			}
		}
	}
}

func TestVersion(t *testing.T) {
	t.Parallel()
	out := harness.Run(t, nil, "-version")
	line := regexp.MustCompile(`^gateway \S+ \(commit \S+, (go\S+) \w+/\w+\)\n$`).FindStringSubmatch(out.Stdout)
	if out.Code != 0 || line == nil || line[1] != runtime.Version() {
		t.Errorf("got exit code %d and %q, want 0 and a line with version, commit and %s", out.Code, out.Stdout, runtime.Version())
	}
}

func TestExitCodes(t *testing.T) {
	t.Parallel()
	valid := writeConfig(t, "routes: [{path: /a, upstream: \"http://127.0.0.1:1\"}]\n")
	invalid := writeConfig(t, "routes: 5\n")
	f := func(want int, args ...string) {
		t.Helper()
		out := harness.Run(t, nil, args...)
		if out.Code != want {
			t.Errorf("%v: got exit code %d, want %d: %s%s", args, out.Code, want, out.Stdout, out.Stderr)
		}
		if want != 0 && out.Stderr == "" {
			t.Errorf("%v: got exit code %d and nothing on stderr", args, out.Code)
		}
	}
	f(0, "-check", valid)
	f(1, "-check", invalid)
	f(1, "-check", invalid+".missing")
	f(1, "-config", invalid)
	f(1, "-config", invalid, "-token", "alice")
	f(1, "-config", valid, "-token", "alice") // there is no secret
	f(1, "-config", invalid+".missing", "-healthcheck")
	f(1, "-push", valid, "-to", "127.0.0.1:1")
	f(0, "-new-admin", "ann@example.com", "-role", "operator")
	f(1, "-new-admin", "ann", "-role", "root")
	f(1, "-keys", "-to", "127.0.0.1:1")
	f(2, "-delete-key", "")
	f(2, "-add-key", "a", "-delete-key", "a")
	f(2, "-add-key", "a", "-expires", "soon")
	f(2, "-add-key", "a", "-claim", "pro")
	f(2, "-new-key", "a", "-scope", "orders") // the key would not have it
	f(2, "-nope")
	f(2, "-check")
	f(2, "argument")
	f(2, "-check", valid, "argument")
}

// Otherwise, Docker would replace all nodes after a typing error, and the new ones could not start.
func TestHealthcheckWithInvalidFile(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, harness.Config{}.YAML())
	host, port, _ := strings.Cut(node.Addr, ":")
	for _, text := range []string{
		"server: {host: " + host + ", port: " + port + ", prot: 1}\nroutes: 5\n",
		"jwt: {secret: x\nserver:\n  host: " + host + "\n\n  port: " + port + "\nroutes: []\n",
		"jwt: {secret: x\nserver:\n  host: " + host + "\n  port: " + port,
	} {
		if out := harness.Run(t, nil, "-config", writeConfig(t, text), "-healthcheck"); out.Code != 0 {
			t.Errorf("got exit code %d, want 0: %s", out.Code, out.Stderr)
		}
	}
}

func TestToken(t *testing.T) {
	t.Parallel()
	path := writeConfig(t, "jwt: {secret: "+harness.Secret+"}\nroutes: []\n")
	out := harness.Run(t, nil, "-config", path, "-token", "alice")
	if out.Code != 0 || strings.Count(out.Stdout, ".") != 2 || strings.Count(out.Stdout, "\n") != 1 || out.Stderr != "" {
		t.Errorf("got exit code %d, stdout %q and stderr %q, want a line with a token", out.Code, out.Stdout, out.Stderr)
	}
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
	if got := runOnTerminal(t, nil, "-check", invalid); !strings.Contains(got, escape) {
		t.Errorf("got no colors on a terminal: %q", got)
	}
	for _, env := range []string{"NO_COLOR=1", "TERM=dumb"} {
		if got := runOnTerminal(t, []string{env}, "-check", invalid); strings.Contains(got, escape) || !strings.Contains(got, "routes: must be a list") {
			t.Errorf("%s: got %q, want the error without colors", env, got)
		}
	}
	if out := harness.Run(t, []string{"TERM=xterm"}, "-check", invalid); strings.Contains(out.Stderr, escape) {
		t.Errorf("got colors in a pipe: %q", out.Stderr)
	}
}
