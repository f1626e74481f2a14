package results

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestOnlyPublishedFilesMayChange(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}
	root := t.TempDir()
	t.Chdir(root)
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	files := []string{
		"main.go", "README.md", "docs/images/proxies.svg", "tests/system/bench/report.json", "tests/system/bench/soak/RESULTS.md",
	}
	for _, path := range files {
		write(t, path, "old")
	}
	for _, args := range []string{"init", "add .", "-c user.name=a -c user.email=a@example.com commit -m first"} {
		if out, err := exec.Command("git", strings.Fields(args)...).CombinedOutput(); err != nil {
			t.Fatalf("git %s: %v: %s", args, err, out)
		}
	}
	for _, path := range files[1:] {
		write(t, path, "new")
	}
	t.Chdir("tests/system/bench/soak") // as go test does
	commit, err := Commit()
	if err != nil || len(commit) != 12 {
		t.Fatalf("with new results: got %q, %v", commit, err)
	}
	write(t, filepath.Join(root, "main.go"), "new")
	if got, err := Commit(); err == nil || got != commit+"-dirty" {
		t.Errorf("with new code: got %q, %v", got, err)
	}
}

type failedRun struct{ testing.TB }

func (failedRun) Failed() bool { return true }

func TestFailedRunPublishesNothing(t *testing.T) {
	const old = "<!-- x -->\nold\n<!-- /x -->\n"
	file := filepath.Join(t.TempDir(), "RESULTS.md")
	sections := map[string]string{"x": "new\n"}
	write(t, file, old)
	Run{tb: failedRun{t}, file: file}.Publish("new")
	Run{tb: failedRun{t}, file: file}.PublishSections(sections)
	if got, _ := os.ReadFile(file); string(got) != old {
		t.Errorf("after a failed run: got %q", got)
	}
	Run{tb: t, file: file}.PublishSections(sections)
	if got, _ := os.ReadFile(file); string(got) != strings.Replace(old, "old", "new", 1) {
		t.Errorf("after a run that passed: got %q", got)
	}
}

func TestOutdatedProxyHasNoVersion(t *testing.T) {
	for _, c := range []struct{ program, output, want string }{
		{"nginx", "nginx version: nginx/1.22.1", "1.22.1"},
		{"caddy", "v2.11.9 h1:abc=", "2.11.9"},
		{"caddy", "2.6.2", ""},
		{"traefik", "Version: dev\nGo version: go1.26.8", ""},
		{"traefik", "", ""},
	} {
		if got := parseVersion(c.program, c.output); got != c.want {
			t.Errorf("%s, %q: got %q, want %q", c.program, c.output, got, c.want)
		}
	}
}
