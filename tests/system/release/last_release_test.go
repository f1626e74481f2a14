package release

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const (
	oldVersion = "last-release"
	newVersion = "test" // of harness.Main
)

// earlierReleases returns the revisions from which an upgrade must work. Main counts as released, so these are a commit
// for each recorded format, and the last tag.
func earlierReleases() []string {
	formatCommits := []string{
		"3313535f", "aa823a7d", "675c4881", "8843fc06", "09ed4e7c", "9e117233", "966f3aa6", "be4fd95b",
	}

	if tag := lastRelease(harness.Path(".")); tag != "HEAD" {
		return append(formatCommits, tag)
	}
	return formatCommits
}

// lastRelease returns the newest tag of a release before HEAD in a repository, or HEAD if there is none.
func lastRelease(repository string) string {
	// With the suffix, v1.1.0-rc.1 is older than v1.1.0.
	out, _ := exec.Command("git", "-C", repository, "-c", "versionsort.suffix=-",
		"tag", "--list", "v[0-9]*", "--merged", "HEAD", "--no-contains", "HEAD", "--sort=-v:refname").Output()
	return append(strings.Fields(string(out)), "HEAD")[0]
}

func TestLastReleaseIsTheHighestVersionBeforeHEAD(t *testing.T) {
	t.Parallel()
	harness.Require(t, "upgrade from the last release", "git")

	dir := t.TempDir()
	runIn(t, dir, "git", "init", "-q")

	// Each step adds a commit with a tag. That tag is on HEAD, so it only counts from the next step on.
	for _, step := range []struct{ tag, want string }{
		{"v1.9.0", "HEAD"}, // there is no earlier release
		{"v1.10.0-rc.1", "v1.9.0"},
		{"v1.10.0", "v1.10.0-rc.1"}, // 10 is more than 9
		{"very-new", "v1.10.0"},     // a release is newer than its candidate
		{"other", "v1.10.0"},        // very-new begins with v, but is no version
	} {
		runIn(t, dir, "sh", "-c", `export GIT_CONFIG_GLOBAL=/dev/null
			git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m "$0" && git tag "$0"`, step.tag)
		if got := lastRelease(dir); got != step.want {
			t.Errorf("at %s: got %s, want %s", step.tag, got, step.want)
		}
	}
}

// buildRelease builds a revision and returns the path of its binary.
//
// The directory of a package is part of its key in Go's build cache. So an overlay shows Go the old files in place of
// the current ones, and Go compiles only the packages that have changed since, and those that import them.
func buildRelease(t *testing.T, release string) string {
	t.Helper()
	const part = "upgrade from the last release"
	harness.Require(t, part, "git", "tar")
	root := harness.Path(".")
	dir := t.TempDir()
	if exec.Command("git", "cat-file", "-e", release+"^{commit}").Run() != nil {
		harness.NotRun(t, part, "no git history with "+release)
	}
	runIn(t, root, "sh", "-c", `git archive -o "$1/old.tar" "$0" && tar -xf "$1/old.tar" -C "$1"`, release, dir)

	overlay := map[string]string{}
	for file := range strings.Lines(runIn(t, root, "git", "ls-files", "--cached", "--others", "--exclude-standard")) {
		overlay[filepath.Join(root, strings.TrimSpace(file))] = "" // does not exist
	}
	for file := range strings.Lines(runIn(t, root, "git", "ls-tree", "-r", "--name-only", release)) {
		file = strings.TrimSpace(file)
		overlay[filepath.Join(root, file)] = filepath.Join(dir, file)
	}

	text, _ := json.Marshal(map[string]any{"Replace": overlay})
	overlayFile := filepath.Join(dir, "overlay.json")
	program := filepath.Join(dir, "gateway")
	if err := os.WriteFile(overlayFile, text, 0o600); err != nil {
		t.Fatal(err)
	}

	// Older releases have a default.pgo, with which every package would be compiled again.
	runIn(t, root, "go", "build", "-overlay", overlayFile, "-pgo=off", "-buildvcs=false", "-o", program,
		"-ldflags=-s -w -X github.com/go-api-gateway-pro/gateway/node/gateway.version="+oldVersion, "./cmd/gateway")
	return program
}

// runIn runs a program that must succeed, and returns its output.
func runIn(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, &stderr)
	}
	return string(out)
}
