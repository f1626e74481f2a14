package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const module = "github.com/go-api-gateway-pro/gateway"

func TestMain(m *testing.M) { harness.Main(m) }

// read returns the text of a file. The path is relative to the root of the repository.
func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(harness.Path(path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// releaseBinary returns the path of the binary that `make build` has built.
func releaseBinary(t *testing.T) string {
	t.Helper()
	path := harness.RequireRelease(t)
	if !filepath.IsAbs(path) {
		path = harness.Path(path) // tests run in the directory of their package
	}
	return path
}

func TestBinaryHasVersionAndCommit(t *testing.T) {
	out, err := exec.Command(releaseBinary(t), "version").Output()
	if err != nil {
		t.Fatal(err)
	}

	// A build without a version calls itself dev. The commit is shortened to 12 digits.
	match := regexp.MustCompile(`^gateway (\S+) \(commit [0-9a-f]{12}, go`).FindSubmatch(out)
	if match == nil || string(match[1]) == "dev" {
		t.Errorf("got %q, want the version and the commit of the release", out)
	}
}
