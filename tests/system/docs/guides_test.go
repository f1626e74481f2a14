package docs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const (
	guideTimeout = 3 * time.Minute // for a whole page
	retryTimeout = time.Minute     // for a step that is repeated
)

// TestGuides follows every page that has sh blocks, and compares what the commands print with what the page shows.
func TestGuides(t *testing.T) {
	t.Parallel()
	binaries := filepath.Dir(harness.RequireRelease(t))
	harness.Require(t, "commands of the guides",
		"unshare", "ip", "ss", "bash", "curl", "jq", "openssl", "redis-server", "haproxy")

	for page, text := range pages(t) {
		if !strings.Contains(text, "```sh\n") {
			continue
		}

		t.Run(strings.TrimPrefix(page, "docs/"), func(t *testing.T) {
			t.Parallel()
			term := openTerminal(t, binaries)
			for _, s := range parseSteps(text) {
				if err := term.follow(s); err != nil {
					t.Fatalf("%s:%d:\n%s%v\n%s", page, s.line, s.text, err, term.logs())
				}
			}
		})
	}
}

// terminal is a shell in a directory that looks like a clone after `make build`. It has its own network, so guides run
// unchanged with their fixed ports, and its own process tree, so their servers end with the test.
type terminal struct {
	dir      string    // the working directory
	scripts  string    // the directory for commands and their output
	input    io.Writer // see testdata/reader.sh
	statuses io.Reader
}

// openTerminal starts a shell that runs until the test ends. binaries is the directory with gateway and echo.
func openTerminal(t *testing.T, binaries string) *terminal {
	t.Helper()
	term := &terminal{dir: t.TempDir(), scripts: t.TempDir()}
	if err := errors.Join(
		term.save("config.yaml", read(t, "config.yaml")),
		os.Mkdir(filepath.Join(term.dir, "bin"), 0o700),
		os.Symlink(filepath.Join(binaries, "gateway"), filepath.Join(term.dir, "bin/gateway")),
		os.Symlink(filepath.Join(binaries, "echo"), filepath.Join(term.dir, "bin/echo")),
	); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(context.Background(), guideTimeout)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc",
		"bash", "-c", read(t, "tests/system/docs/testdata/reader.sh"))
	cmd.Dir = term.dir
	cmd.Stderr = t.Output()
	path := os.Getenv("PATH") + ":" + filepath.Join(term.dir, "bin") // last, so that bin/echo hides nothing
	cmd.Env = []string{"PATH=" + path, "HOME=" + term.dir, "LC_ALL=C.UTF-8"}

	input, inErr := cmd.StdinPipe()
	statuses, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = input.Close() // ends the shell
		_ = cmd.Wait()
	})
	term.input = input
	term.statuses = statuses
	return term
}

// follow returns an error if the result of a step differs from the page.
func (term *terminal) follow(s step) error {
	if s.file != "" {
		return term.save(s.file, harness.QuotasAtNoon(s.text))
	}
	for deadline := time.Now().Add(retryTimeout); ; time.Sleep(200 * time.Millisecond) {
		output, status, err := term.run(s)
		switch {
		case err != nil:
			return err
		case s.output == "" && status == 0, s.output != "" && outputMatches(output, s.output):
			return nil
		case !s.retry || time.Now().After(deadline):
			return fmt.Errorf("--- exit status %d, output:\n%s\n--- the page shows:\n%s", status, output, s.output)
		}
	}
}

// run lets the shell run the commands of a step once, and returns their output and exit status.
func (term *terminal) run(s step) (output string, status int, err error) {
	script := filepath.Join(term.scripts, fmt.Sprint("line-", s.line))
	if err := os.WriteFile(script, []byte(s.text), 0o600); err != nil {
		return "", 0, err
	}
	if _, err := fmt.Fprintln(term.input, script); err != nil {
		return "", 0, err
	}
	if _, err := fmt.Fscanln(term.statuses, &status); err != nil {
		return "", 0, fmt.Errorf("the shell has ended, or the page took more than %s: %w", guideTimeout, err)
	}
	printed, err := os.ReadFile(script + ".out")
	return string(printed), status, err
}

// save replaces a file atomically, because a gateway may be watching it.
func (term *terminal) save(name, text string) error {
	path := filepath.Join(term.dir, name)
	next := filepath.Join(term.scripts, "next")
	return errors.Join(
		os.MkdirAll(filepath.Dir(path), 0o700),
		os.WriteFile(next, []byte(text), 0o600),
		os.Rename(next, path),
	)
}

// logs returns the end of each log file, and of what each step has printed. A server that cannot start says why there.
func (term *terminal) logs() string {
	out, _ := exec.Command("sh", "-c", `tail -n 5 "$0"/*.log "$1"/*.out`, term.dir, term.scripts).Output()
	return string(out)
}
