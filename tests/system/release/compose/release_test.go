package compose

import (
	"cmp"
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// TestRelease checks what `make release` has written to dist/.
func TestRelease(t *testing.T) {
	harness.RequireRelease(t)
	t.Parallel()
	dist := harness.Path("dist")
	check := exec.Command("sha256sum", "--check", "--strict", "SHA256SUMS")
	check.Dir = dist
	if out, err := check.CombinedOutput(); err != nil {
		t.Fatalf("the checksums are wrong: %v\n%s", err, out)
	}
	notes, err := os.ReadFile(filepath.Join(dist, "NOTES.md"))
	if err != nil || !strings.Contains(string(notes), "\n### ") {
		t.Errorf("got the notes %.100q, %v, want the newest part of CHANGELOG.md", notes, err)
	}
	var materials struct{ Components []struct{ Name string } }
	text, err := os.ReadFile(onlyFile(t, dist, "*.cdx.json"))
	if err != nil || json.Unmarshal(text, &materials) != nil || len(materials.Components) < 20 {
		t.Errorf("the bill of materials has %d components, %v, want all dependencies", len(materials.Components), err)
	}
	out, err := exec.Command("tar", "-xzOf", onlyFile(t, dist, "*-linux-amd64.tar.gz"), "--wildcards", "*/config.yaml").CombinedOutput()
	if err != nil || !strings.Contains(string(out), "routes:") {
		t.Errorf("the archive has no config.yaml: %v", err)
	}
}

// testInstallLine runs the Docker command of the installation guide, with this image instead of the published one.
func testInstallLine(t *testing.T, image string) {
	t.Helper()
	name := "installtest" + strconv.Itoa(os.Getpid())
	addr := testutil.Loopback(testutil.Ports(t, 1)[0])
	line := documented(t, "deploy/RELEASING.md", "docker run ")
	line = regexp.MustCompile(`ghcr\.io/\S+`).ReplaceAllString(line, image)
	line = strings.NewReplacer("--name gateway", "--name "+name, "127.0.0.1:8080", addr).Replace(line)
	t.Cleanup(func() { docker(t, "rm", "-f", name) })
	if out, err := exec.Command("sh", "-c", line).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", line, err, out)
	}
	testutil.Eventually(t, "the container responds to /health", func() bool {
		resp, err := testutil.Client.Get("http://" + addr + "/health")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})
}

func onlyFile(t *testing.T, dir, pattern string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(files) != 1 {
		t.Fatalf("%s has the files %q for %s, want one", dir, files, pattern)
	}
	return files[0]
}

// TestDockerfile builds the images with the Dockerfile alone. This takes minutes, unless GO_IMAGE names an image of the
// compiler that has the packages.
func TestDockerfile(t *testing.T) {
	// Not parallel: the compiler would starve the Compose stack.
	harness.RequireRelease(t)
	requireDocker(t)
	root := harness.Path(".")
	compiler := cmp.Or(os.Getenv("GO_IMAGE"), "golang:1.26-alpine")
	for _, target := range []string{"echo", "gateway"} {
		tag := "dockerfiletest" + strconv.Itoa(os.Getpid()) + "-" + target
		docker(t, "build", "-q", "-f", filepath.Join(root, "deploy/Dockerfile"), "--build-arg", "GOPROXY="+os.Getenv("GOPROXY"),
			"--build-arg", "GO_IMAGE="+compiler, "--target", target, "-t", tag, root)
		t.Cleanup(func() { docker(t, "rmi", tag) })
		if target == "gateway" {
			testImage(t, tag)
			testInstallLine(t, tag)
		}
	}
}

// testImage checks an image of the gateway as it is shipped.
func testImage(t *testing.T, image string) {
	t.Helper()
	checkUser(t, "the image", docker(t, "image", "inspect", "--format", "{{.Config.User}}", image))
	start := exec.Command("docker", "run", "--rm", "--network", "none", image)
	out, err := start.CombinedOutput()
	if err == nil || start.ProcessState.ExitCode() != 1 || !strings.Contains(string(out), "jwt.secret: must be strong when GATEWAY_ENV=production") {
		t.Errorf("the image starts with the shipped secret: %v and\n%s\nwant exit code 1 and an error about jwt.secret", err, out)
	}
}
