package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// documentedExample returns the first code block in a language below a heading of a page in docs.
func documentedExample(t *testing.T, page, heading, language string) string {
	t.Helper()
	_, section, _ := strings.Cut(readFile(t, filepath.Join("../../docs", page)), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	match := regexp.MustCompile("(?ms)^```" + language + "(?: title=\\S+)?\n(.*?)^```").FindStringSubmatch(section)
	if match == nil {
		t.Fatalf("%s has no example for %s below %q", page, language, heading)
	}
	return match[1]
}

// nginxConfig returns a complete configuration around the part inside the http block. It reads included files from
// deploy/nginx.
func nginxConfig(http string) string {
	dir, _ := filepath.Abs("../../deploy/nginx") // without it, nginx reports the missing file
	http = strings.ReplaceAll(http, "/etc/nginx/conf.d", dir)

	// nginx creates these directories when it starts, by default in a place where only root can write.
	for _, module := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		http = module + "_temp_path " + module + ";\n" + http
	}

	return "daemon off;\nmaster_process off;\npid pid;\nerror_log stderr;\nevents {}\n" +
		"http {\naccess_log off;\n" + http + "}\n"
}

// nginxArgs returns the arguments of nginx for [startProxy].
func nginxArgs() []string { return []string{"-p", ".", "-c", "config", "-e", "stderr"} }

// startProxy runs another proxy until the test ends. Its configuration is the file "config" in its directory. It
// returns when the proxy listens on addr.
func startProxy(t *testing.T, addr, config, program string, args ...string) {
	t.Helper()
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "config"), config)

	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "HOME="+dir)
	harness.StartServer(t, cmd)
	harness.WaitForServer(t, addr)
}
