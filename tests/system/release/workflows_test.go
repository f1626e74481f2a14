package release

import (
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
	source          string // the text of its file
}

// workflowSteps returns the steps of all jobs in .github/workflows.
func workflowSteps(t *testing.T) []workflowStep {
	t.Helper()
	files, _ := filepath.Glob(harness.Path(".github/workflows/*"))
	var steps []workflowStep
	for _, file := range files {
		source := string(testutil.Must(os.ReadFile(file)))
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
		if step.Uses == "" || strings.HasPrefix(step.Uses, "./") { // a workflow of this commit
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

func TestTagMustBeTheNewestVersion(t *testing.T) {
	t.Parallel()
	harness.Require(t, "the check of the tag", "bash")
	steps := workflowSteps(t)
	i := slices.IndexFunc(steps, func(step workflowStep) bool { return strings.HasPrefix(step.Name, "Check that the tag") })
	if i < 0 {
		t.Fatal("no workflow checks the tag")
	}
	step := steps[i]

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
