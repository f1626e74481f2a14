package kubernetes

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// read returns the text of a file. The path is relative to the root of the repository.
func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(harness.Path(path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// documentedChartURL returns the address of the chart in the Helm command of the installation guide.
func documentedChartURL(t *testing.T) string {
	t.Helper()
	const command = `(?m)^helm install gateway (https://\S+\.tgz) --namespace gateway --create-namespace$`
	match := regexp.MustCompile(command).FindStringSubmatch(read(t, "deploy/RELEASING.md"))
	if match == nil {
		t.Fatal("the installation guide has no line that installs the chart without values")
	}
	return match[1]
}

// Helm reads the archive of a release. Without any values, its pods use the image that this release publishes.
func TestChartOfRelease(t *testing.T) {
	t.Parallel()

	const version = "7.8.9-rc.2" // an arbitrary release candidate, but not the one in Chart.yaml
	archive := filepath.Join(t.TempDir(), filepath.Base(documentedChartURL(t)))
	cmd := exec.CommandContext(t.Context(), "deploy/release-chart.sh", version, archive)
	cmd.Dir = harness.Path(".")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	chart, err := renderChartAt(archive, nil)
	if err != nil {
		t.Fatal(err)
	}

	// The image that the installation guide names, in this version.
	want := regexp.MustCompile(`ghcr\.io/\S+:`).FindString(read(t, "deploy/RELEASING.md")) + version
	if _, container := chart.pod(t); container.Image != want {
		t.Errorf("got the image %s, want %s", container.Image, want)
	}
	expectYAML(t, "replicas", chart.deployments["gateway"].Spec.Replicas, "3") // the default in values.yaml
	if chart.deployments["gateway-redis"] == nil {
		t.Error("got no Redis")
	}
	if chart.secrets["gateway"] == nil {
		t.Error("got no Secret")
	}
}
