package tests

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// releaseBinary returns the path of the binary that `make build` has built.
func releaseBinary(t *testing.T) string {
	t.Helper()
	path := harness.RequireRelease(t)
	if !filepath.IsAbs(path) {
		path = filepath.Join("..", path) // tests run in the directory of their package
	}
	return path
}

// The imports do not show what makes a binary large: code that uses reflection keeps the linker from
// removing unused methods. For example, text/template adds 12 MB.
func TestBinaryIsSmall(t *testing.T) {
	const limit = 27_000_000
	info, err := os.Stat(releaseBinary(t))
	if err != nil {
		t.Fatal(err)
	}
	if info.Size() > limit {
		t.Errorf("the binary has %d bytes, want at most %d", info.Size(), limit)
	}
}

func TestBinaryHasVersionAndCommit(t *testing.T) {
	out, err := exec.Command(releaseBinary(t), "-version").Output()
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(`^gateway (\S+) \(commit [0-9a-f]{12}, go`).FindSubmatch(out)
	if match == nil || string(match[1]) == "dev" {
		t.Errorf("got %q, want the version and the commit of the release", out)
	}
}

// The guides start gateways with fixed ports, so their commands run in a network of their own.
func TestCommandsOfGuides(t *testing.T) {
	t.Parallel()
	binaries, err := filepath.Abs(filepath.Dir(releaseBinary(t)))
	if err != nil {
		t.Fatal(err)
	}
	harness.Require(t, "commands of the guides", "unshare", "ip", "redis-server", "curl")
	f := func(page, section, setup string, want ...string) {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			blocks := harness.CommandBlocks(t, page, section)
			if len(blocks) != 1 {
				t.Fatalf("%s has %d blocks of commands in the section %q, want 1", page, len(blocks), section)
			}
			out := runInNetwork(t, binaries, setup+blocks[0])
			for _, pattern := range want {
				if !regexp.MustCompile(pattern).MatchString(out) {
					t.Errorf("%s is missing in:\n%s", pattern, out)
				}
			}
		})
	}
	f("../docs/operations.md", "Running a cluster", "", `"name": "\S+"`, `\d{3,} 200\n`)
	_, example, _ := strings.Cut(read(t, "README.md"), "```yaml\n")
	example, _, _ = strings.Cut(example, "```")
	setup := "cat >my.yaml <<'EOF'\n" + example + "EOF\nbin/echo -addr 127.0.0.1:9000 >echo.log &\n"
	f("../README.md", "Use it for your services", setup, `"X-User-Id"`)
	f("../docs/administration.md", "Tutorial", "", `200 OK\s+Ratelimit-Policy: .*q=100000`, `shop +admin +20\S+ +20\S+ +plan=pro +orders:read\n`,
		`deleted shop\nHTTP/1.1 401`, `"who":"ann".*"add_key".*\n.*"who":"ann".*"delete_key"`)
	f("../docs/tuning.md", "Tutorial", "", `\d+ 200\n`, `gomaxprocs_threads 1\n`, `gomemlimit_bytes 2\.097152e\+08\n`)
}

// runInNetwork runs commands where Redis and the binaries are available. It returns their output.
func runInNetwork(t *testing.T, binaries, commands string) string {
	t.Helper()
	dir := t.TempDir()
	config, err := filepath.Abs("../config.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(
		os.Mkdir(filepath.Join(dir, "bin"), 0o700),
		os.Symlink(config, filepath.Join(dir, "config.yaml")),
		os.Symlink(filepath.Join(binaries, "gateway"), filepath.Join(dir, "bin/gateway")),
		os.Symlink(filepath.Join(binaries, "echo"), filepath.Join(dir, "bin/echo")),
	); err != nil {
		t.Fatal(err)
	}
	script := "ip link set lo up\nredis-server --port 6379 --save '' >redis.log &\n" + commands + "\nkill $(jobs -p) 2>/dev/null; true\n"
	cmd := exec.Command("unshare", "--map-root-user", "--net", "bash", "-c", script)
	cmd.Dir = dir
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	return string(out)
}
