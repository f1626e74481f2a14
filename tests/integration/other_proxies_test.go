package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// nginx and Caddy enforce limits of the gateway with the configurations of docs/guides/rate-limit-service.md.
func TestLimitsForOtherProxies(t *testing.T) {
	t.Parallel()
	example := func(heading, language string) string {
		return documentedExample(t, "guides/rate-limit-service.md", heading, language)
	}
	f := func(program, config string, args ...string) {
		t.Run(program, func(t *testing.T) {
			t.Parallel()
			harness.Require(t, "limits for "+program, program)
			upstream := harness.StartUpstream(t)
			gateway := harness.Start(t, strings.Replace(example("Set up the gateway", "yaml"),
				"server: {", "server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0, ", 1)+"admin: {port: 0}\n")
			addr := testutil.Loopback(testutil.Ports(t, 1)[0])
			startProxy(t, addr, strings.NewReplacer("listen 80;", "listen "+addr+";", ":80 {", "http://"+addr+" {",
				"127.0.0.1:8080", gateway.Addr, "127.0.0.1:9000", upstream.Addr).Replace(config), program, args...)
			for i, want := range []int{200, 200, 429} {
				resp := harness.Request(t, "POST", "http://"+addr+"/orders", "a body")
				if resp.Status != want || (resp.Header.Get("Retry-After") != "") != (want == 429) {
					t.Errorf("request %d: got status %d with Retry-After %q, want %d", i, resp.Status, resp.Header.Get("Retry-After"), want)
				}
			}
			if got := upstream.CountPath("/orders"); got != 2 {
				t.Errorf("the upstream received %d requests, want 2", got)
			}
		})
	}
	f("nginx", nginxConfig(example("nginx", "nginx")), nginxArgs()...)
	f("caddy", "{\n\tadmin off\n}\n"+example("Caddy", "caddy"), "run", "--config", "config", "--adapter", "caddyfile")
}

// documentedExample returns the first code block in a language below a heading of a page in docs.
func documentedExample(t *testing.T, page, heading, language string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../docs", page))
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	match := regexp.MustCompile("(?ms)^```" + language + "(?: title=\\S+)?\n(.*?)^```").FindStringSubmatch(section)
	if match == nil {
		t.Fatalf("%s has no example for %s below %q", page, language, heading)
	}
	return match[1]
}

// nginxConfig returns a complete configuration around the part inside the http block.
func nginxConfig(http string) string {
	return "daemon off;\nmaster_process off;\npid pid;\nerror_log stderr;\nevents {}\nhttp {\naccess_log off;\n" + http + "}\n"
}

func nginxArgs() []string { return []string{"-p", ".", "-c", "config", "-e", "stderr"} }

// startProxy runs another proxy until the test ends. Its configuration is the file "config" in its directory. It
// returns when the proxy listens on addr.
func startProxy(t *testing.T, addr, config, program string, args ...string) {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "config"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "HOME="+dir)
	harness.StartServer(t, cmd)
	harness.WaitForServer(t, addr)
}
