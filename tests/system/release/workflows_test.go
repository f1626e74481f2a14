package release

import (
	"cmp"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

type workflowStep struct {
	Name, Uses, Run string
	Env             map[string]string
	source          string // the text of its file
}

// workflowSteps returns the steps of all jobs in .github/workflows.
func workflowSteps(t *testing.T) []workflowStep {
	t.Helper()
	files, _ := filepath.Glob(harness.Path(".github/workflows/*"))
	var steps []workflowStep
	for _, file := range files {
		source := read(t, strings.TrimPrefix(file, "../../"))
		var workflow struct {
			Jobs map[string]struct {
				Uses  string // a job can be another workflow
				Steps []workflowStep
			}
		}
		if err := yaml.Unmarshal([]byte(source), &workflow); err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		for _, job := range workflow.Jobs {
			for _, step := range append(job.Steps, workflowStep{Uses: job.Uses}) {
				step.source = source
				steps = append(steps, step)
			}
		}
	}
	if len(steps) < 20 {
		t.Fatalf("the workflows have only %d steps", len(steps))
	}
	return steps
}

// The owner of an action can move a tag to other code, but not a commit.
func TestActionsArePinned(t *testing.T) {
	t.Parallel()
	used := map[string]string{} // by the name of the action
	for _, step := range workflowSteps(t) {
		if step.Uses == "" {
			continue
		}
		name, commit, _ := strings.Cut(step.Uses, "@")
		if !regexp.MustCompile(`^[0-9a-f]{40}$`).MatchString(commit) || !strings.Contains(step.source, step.Uses+" # v") {
			t.Errorf("got %s, want a full commit hash, and the version in a comment", step.Uses)
		}
		if other, ok := used[name]; ok && other != commit {
			t.Errorf("%s is used with the commits %s and %s", name, other, commit)
		}
		used[name] = commit
	}
}

// Each run: block is run here, is run by .ci/run, or has a reason why neither is possible. The keys are the name of a
// step, or its command if it has no name.
func TestWorkflowCommands(t *testing.T) {
	t.Parallel()
	harness.Require(t, "commands of the workflows", "bash", "make")
	tests := map[string]func(*testing.T, workflowStep){
		"Check that the tag is the newest version in the changelog": testTagCheck,
		"Publish the image for two architectures":                   testPublishImage,
		"Publish the archives, the Helm chart and the checksums":    testPublishFiles,

		// .ci/run runs these with less work: one platform, 50 seeds, Debian's Redis, the seed inputs of the fuzz tests.
		"make release": dryRun("MAKEFLAGS=-n", "for platform in linux/amd64 linux/arm64 darwin/amd64 darwin/arm64;"),
		"tests/run.sh ./limiter ./tests/integration":           dryRun("GOFLAGS=-n -vet=off", "/integration.test "),
		"tests/run.sh -run TestUpgradeAndBack ./tests/release": dryRun("GOFLAGS=-n", "/release.test "),
		"make fuzz FUZZTIME=2m":                                dryRun("MAKEFLAGS=-n", "-fuzztime 2m"),
	}
	notRun := map[string]string{
		"Install the programs that tests start":             "it changes the machine; TestWorkflowInstallsPrograms checks the list",
		"Install the other programs that these tests start": "it changes the machine",
		"Allow tests to create networks":                    "it changes a setting that only the kernel of Ubuntu has",
		"Copy the server out of its image":                  "it needs images from Docker Hub, and changes the machine",
	}
	unused := slices.Concat(slices.Collect(maps.Keys(tests)), slices.Collect(maps.Keys(notRun)))
	script := read(t, ".ci/run")
	for _, step := range workflowSteps(t) {
		name := cmp.Or(step.Name, step.Run)
		unused = slices.DeleteFunc(unused, func(key string) bool { return key == name })
		switch {
		case step.Run == "":
		case tests[name] != nil:
			t.Run(name, func(t *testing.T) { tests[name](t, step) })
		case notRun[name] != "":
			t.Logf("cannot run %q: %s", name, notRun[name])
		case !regexp.MustCompile(`(?m)^[^#\n]*timed ` + regexp.QuoteMeta(step.Run) + `( >.*)?$`).MatchString(script):
			t.Errorf("nothing runs %q. Add it to .ci/run or to this test", name)
		}
	}
	if len(unused) > 0 {
		t.Errorf("no workflow has the steps %q", unused)
	}
}

// dryRun runs a block with a variable that tells make or go to only print their commands. They still fail for an
// unknown target or package.
func dryRun(variable, want string) func(*testing.T, workflowStep) {
	return func(t *testing.T, step workflowStep) {
		if out := mustShell(t, harness.Path("."), step.Run, variable); !strings.Contains(out, want) {
			t.Errorf("%q is missing in the commands. They end with:\n%s", want, out[max(0, len(out)-2000):])
		}
	}
}

func testTagCheck(t *testing.T, step workflowStep) {
	dir := t.TempDir()
	for _, c := range []struct {
		changelog, tag string
		ok             bool
	}{
		{"# Changelog\n## 1.1.0\n### Added\n## 1.0.0\n", "v1.1.0", true},
		{"# Changelog\n## 1.1.0\n### Added\n## 1.0.0\n", "v1.0.0", false},
		{"# Changelog\n## Unreleased\n## 1.0.0\n", "v1.1.0", false},
	} {
		t.Run(testutil.CaseName(c.tag, c.changelog), func(t *testing.T) {
			if err := os.WriteFile(filepath.Join(dir, "CHANGELOG.md"), []byte(c.changelog), 0o600); err != nil {
				t.Fatal(err)
			}
			if out, err := shell(t, dir, step.Run, "GITHUB_REF_NAME="+c.tag); (err == nil) != c.ok {
				t.Errorf("%+v: got %v %s", c, err, out)
			}
		})
	}
}

// publish runs a block as for the tag of the newest version. It returns the calls of docker and gh, which have
// stand-ins.
func publish(t *testing.T, dir string, step workflowStep) string {
	t.Helper()
	programs, err := filepath.Abs("testdata/workflows")
	if err != nil {
		t.Fatal(err)
	}
	if step.Env["GH_TOKEN"] != "${{ github.token }}" {
		t.Error("the step has no GH_TOKEN")
	}
	return mustShell(t, dir, step.Run+"\ncat \"$LOG\"", "PATH="+programs+":"+os.Getenv("PATH"), "LOG="+filepath.Join(t.TempDir(), "log"),
		"GITHUB_REF_NAME=v"+newestVersion(t), "GITHUB_REPOSITORY="+strings.TrimPrefix(module, "github.com/"),
		"GITHUB_SHA="+strings.Repeat("0123456789", 4), "GITHUB_ACTOR=ann", "GH_TOKEN=secret")
}

func testPublishImage(t *testing.T, step workflowStep) {
	calls := publish(t, harness.Path("."), step)
	image := regexp.MustCompile(`ghcr\.io/\S+`).FindString(installLine(t, "With Docker"))
	for _, want := range []string{
		"docker login ghcr.io -u ann --password-stdin\npassword secret\n", "--platform linux/amd64,linux/arm64 ",
		"VERSION=" + newestVersion(t) + " ", "COMMIT=012345678901 ", "--push -t " + image + " .\n",
	} {
		if !strings.Contains(calls, want) {
			t.Errorf("%q is missing in:\n%s", want, calls)
		}
	}
}

// TestInstallArchive checks that dist/ has the files which the installation guide downloads.
func testPublishFiles(t *testing.T, step workflowStep) {
	dir := t.TempDir()
	mustShell(t, dir, "mkdir dist && touch dist/archive.tar.gz dist/chart.tgz dist/NOTES.md dist/SHA256SUMS")
	calls := publish(t, dir, step)
	for _, want := range []string{"gh release create v" + newestVersion(t) + " ", " dist/archive.tar.gz", " dist/chart.tgz", " dist/SHA256SUMS"} {
		if !strings.Contains(calls, want) {
			t.Errorf("%q is missing in:\n%s", want, calls)
		}
	}
}

// On GitHub, a test that lacks a program fails. So the workflow installs what .ci/run installs.
func TestWorkflowInstallsPrograms(t *testing.T) {
	t.Parallel()
	installed := []string{"build-essential", "make", "git", "nodejs", "curl", "iproute2", "chromium", "systemd"} // on GitHub's machines
	for _, step := range workflowSteps(t) {
		if step.Name == "Install the programs that tests start" {
			installed = append(installed, strings.Fields(step.Run)...)
		}
	}
	needs := regexp.MustCompile(`(?m)^need \S+ (\S+)`).FindAllStringSubmatch(read(t, ".ci/run"), -1)
	if len(needs) < 10 {
		t.Errorf(".ci/run needs only %d packages", len(needs))
	}
	for _, need := range needs {
		if !slices.Contains(installed, need[1]) {
			t.Errorf(".ci/run installs %s, but .github/workflows/ci.yml does not", need[1])
		}
	}
}
