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

	t.Run("the notes have a section of the changelog", func(t *testing.T) {
		notes, err := os.ReadFile(filepath.Join(dist, "NOTES.md"))
		// A version in the changelog has headings such as "### Added".
		if err != nil || !strings.Contains(string(notes), "\n### ") {
			t.Errorf("got the notes %.100q, %v, want the newest part of CHANGELOG.md", notes, err)
		}
	})

	t.Run("the bill of materials lists the dependencies", func(t *testing.T) {
		text, err := os.ReadFile(onlyFile(t, dist, "*.cdx.json"))
		if err != nil {
			t.Fatal(err)
		}

		var materials struct{ Components []struct{ Name string } }
		if err := json.Unmarshal(text, &materials); err != nil {
			t.Fatal(err)
		}
		if got := len(materials.Components); got < 20 { // a rough number: the list must not be nearly empty
			t.Errorf("the bill of materials has %d components, want all dependencies, at least 20", got)
		}
	})

	t.Run("the links of the notes and of the archive's README work without a clone", func(t *testing.T) {
		archive := onlyFile(t, dist, "*-linux-amd64.tar.gz")
		readme := testutil.Must(exec.Command("tar", "-xzOf", archive, "--wildcards", "*/README.md").Output())
		notes := testutil.Must(os.ReadFile(filepath.Join(dist, "NOTES.md")))

		checkLinksAreAbsolute(t, string(readme))
		checkLinksAreAbsolute(t, string(notes))
	})
}

// checkLinksAreAbsolute checks that each link of a Markdown text is a URL or an anchor, and that the URLs into this
// repository name files that it has.
func checkLinksAreAbsolute(t *testing.T, text string) {
	t.Helper()
	intoRepository := regexp.MustCompile(`^https://github.com/go-api-gateway-pro/gateway/blob/\w+/([^#]+)`)

	for _, match := range regexp.MustCompile(`\]\(([^)#][^)]*)\)`).FindAllStringSubmatch(text, -1) {
		link := match[1]
		if !strings.HasPrefix(link, "https://") {
			t.Errorf("the link %s needs a clone", link)
		}
		if file := intoRepository.FindStringSubmatch(link); file != nil {
			if _, err := os.Stat(harness.Path(file[1])); err != nil {
				t.Errorf("the link %s is dead: %v", link, err)
			}
		}
	}
}

// testInstallLine runs the Docker command of the installation guide, with this image instead of the published one. The
// container must respond to /health.
func testInstallLine(t *testing.T, image string) {
	t.Helper()
	name := "installtest" + strconv.Itoa(os.Getpid())
	addr := testutil.Loopback(testutil.Ports(t, 1)[0])
	line := documented(t, "deploy/RELEASING.md", "docker run ")
	line = regexp.MustCompile(`ghcr\.io/\S+`).ReplaceAllString(line, image)
	line = strings.NewReplacer("--name gateway", "--name "+name, "127.0.0.1:8080", addr).Replace(line)

	t.Cleanup(func() { docker(t, "rm", "--force", "--volumes", name) })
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

// onlyFile returns the path of the one file in dir that matches a pattern.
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

	buildImage(t, "echo") // it only has to build
	gateway := buildImage(t, "gateway")

	testImage(t, gateway)
	testInstallLine(t, gateway)
	testStateOfImage(t, gateway)
}

// buildImage builds a target of deploy/Dockerfile, and returns the tag of the image, which exists until the test ends.
func buildImage(t *testing.T, target string) (tag string) {
	t.Helper()
	root := harness.Path(".")
	tag = "dockerfiletest" + strconv.Itoa(os.Getpid()) + "-" + target

	docker(t, "build", "-q",
		"-f", filepath.Join(root, "deploy/Dockerfile"),
		"--build-arg", "GOPROXY="+os.Getenv("GOPROXY"),
		"--build-arg", "GO_IMAGE="+cmp.Or(os.Getenv("GO_IMAGE"), "golang:1.27-alpine"),
		"--target", target,
		"-t", tag,
		root)
	t.Cleanup(func() { docker(t, "rmi", tag) })
	return tag
}

// testImage checks that an image of the gateway does not run as root, and refuses to start with the demo's JWT secret.
func testImage(t *testing.T, image string) {
	t.Helper()
	checkNotRoot(t, "the image", docker(t, "image", "inspect", "--format", "{{.Config.User}}", image))

	start := exec.Command("docker", "run", "--rm", "--network", "none", image)
	out, err := start.CombinedOutput()

	const want = "jwt.secret: must be strong when GATEWAY_ENV=production"
	if start.ProcessState.ExitCode() != 1 || !strings.Contains(string(out), want) {
		t.Errorf("with the shipped secret, the image ends with %v and\n%s\nwant exit code 1 and %q", err, out, want)
	}
}
