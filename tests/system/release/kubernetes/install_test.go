package kubernetes

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func installGuide(t *testing.T) string {
	t.Helper()
	page, err := os.ReadFile(harness.Path("deploy/RELEASING.md"))
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

// installLine returns the words of the Helm command in the installation guide. The fourth is the address of the chart.
func installLine(t *testing.T) []string {
	t.Helper()
	line := regexp.MustCompile(`(?m)^helm install gateway https://\S+\.tgz --namespace gateway --create-namespace$`).FindString(installGuide(t))
	if line == "" {
		t.Fatal("the installation guide has no line that installs the chart without values")
	}
	return strings.Fields(line)
}

// Helm reads the archive of a release. Without any values, its pods use the image that this release publishes.
func TestChartOfRelease(t *testing.T) {
	t.Parallel()
	const version = "7.8.9"
	archive := filepath.Join(t.TempDir(), filepath.Base(installLine(t)[3]))
	cmd := exec.CommandContext(t.Context(), "deploy/release-chart.sh", version, archive)
	cmd.Dir = harness.Path(".")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	o, err := renderChartAt(archive, nil)
	if err != nil {
		t.Fatal(err)
	}
	want := regexp.MustCompile(`ghcr\.io/\S+:`).FindString(installGuide(t)) + version
	if _, c := o.pod(t); c.Image != want {
		t.Errorf("got the image %s, want %s", c.Image, want)
	}
	if *o.deployments["gateway"].Spec.Replicas != 3 || o.deployments["gateway-redis"] == nil || o.secrets["gateway"] == nil {
		t.Error("want three nodes, a Redis and a Secret")
	}
}
