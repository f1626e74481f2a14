package results

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// write writes a file, and creates its directory if necessary.
func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// Results name the commit that was measured. Changed code makes that name wrong, but the files that the benchmarks
// themselves write do not.
func TestOnlyPublishedFilesMayChange(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}

	// A repository has one commit, with code and with published results.
	root := t.TempDir()
	t.Chdir(root)
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull) // without the developer's settings
	published := []string{
		"README.md",
		"docs/images/proxies.svg",
		"tests/system/bench/report.json",
		"tests/system/bench/soak/RESULTS.md",
	}
	write(t, "main.go", "old")
	for _, path := range published {
		write(t, path, "old")
	}
	for _, args := range []string{"init", "add .", "-c user.name=a -c user.email=a@example.com commit -m first"} {
		if out, err := exec.Command("git", strings.Fields(args)...).CombinedOutput(); err != nil {
			t.Fatalf("git %s: %v: %s", args, err, out)
		}
	}

	// New results leave the commit clean.
	for _, path := range published {
		write(t, path, "new")
	}
	t.Chdir("tests/system/bench/soak") // as go test does
	commit, err := Commit()
	if err != nil || len(commit) != 12 {
		t.Fatalf("with new results: got %q, %v, want a hash of 12 digits", commit, err)
	}

	// New code does not.
	write(t, filepath.Join(root, "main.go"), "new")
	if got, err := Commit(); err == nil || got != commit+"-dirty" {
		t.Errorf("with new code: got %q, %v, want %s-dirty and an error", got, err, commit)
	}
}

// failedRun is a benchmark that has failed.
type failedRun struct{ testing.TB }

func (failedRun) Failed() bool { return true }

// Neither the whole file nor its section x is replaced after a failure. The run that passes shows that it could be.
func TestFailedRunPublishesNothing(t *testing.T) {
	const old = "<!-- x -->\nold\n<!-- /x -->\n"
	file := filepath.Join(t.TempDir(), "RESULTS.md")
	sections := map[string]string{"x": "new\n"}
	write(t, file, old)

	failed := Run{tb: failedRun{t}, file: file}
	failed.Publish("new")
	failed.PublishSections(sections)
	if got, _ := os.ReadFile(file); string(got) != old {
		t.Errorf("after a failed run: got %q, want %q", got, old)
	}

	passed := Run{tb: t, file: file}
	passed.PublishSections(sections)
	const want = "<!-- x -->\nnew\n<!-- /x -->\n"
	if got, _ := os.ReadFile(file); string(got) != want {
		t.Errorf("after a run that passed: got %q, want %q", got, want)
	}
}

// A comparison with an old release of Caddy or Traefik would be unfair.
func TestOutdatedProxyHasNoVersion(t *testing.T) {
	f := func(program, output, want string) {
		t.Helper()
		if got := parseVersion(program, output); got != want {
			t.Errorf("parseVersion(%q, %q) = %q, want %q", program, output, got, want)
		}
	}
	f("nginx", "nginx version: nginx/1.22.1", "1.22.1") // nginx has no oldest version
	f("caddy", "v2.11.9 h1:abc=", "2.11.9")
	f("caddy", "2.6.2", "")                                // older than 2.11
	f("traefik", "Version: dev\nGo version: go1.26.8", "") // the only number is Go's, and older than 3.7
	f("traefik", "", "")
}
