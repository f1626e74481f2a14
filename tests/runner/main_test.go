package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// Each case runs the real go command, on a module of its own.
func TestRun(t *testing.T) {
	t.Parallel()
	f := func(name, tests string, args []string, want string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			for file, text := range map[string]string{
				"go.mod":    "module a\ngo 1.26\n",
				"a_test.go": "package a\nimport (\"os\"; \"testing\")\nvar _ = os.Exit\nfunc TestQuiet(t *testing.T) { t.Log(`hidden`) }\n" + tests,
			} {
				if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			var out strings.Builder
			passed, err := run(dir, args, &out)
			if err != nil || passed != strings.Contains(want, "PASS:") || !regexp.MustCompile(`(?s)\A`+want+`\n\z`).MatchString(out.String()) {
				t.Errorf("got %t, %v and\n%s\nwant %q", passed, err, &out, want)
			}
		})
	}
	const notRun = `func TestSkip(t *testing.T) { os.WriteFile(os.Getenv("NOT_RUN_FILE"), []byte("NOT RUN: x\n"), 0o600); t.Skip() }`
	f("pass", notRun, nil, `ok\s+a\s\S+\nPASS: 1 passed, 0 failed, 1 skipped\nNOT RUN: x`)
	f("subtest fails", `func TestA(t *testing.T) { t.Run("b", func(t *testing.T) { t.Error("why") }) }`, nil,
		`--- FAIL: TestA/b \S+\n\s+a_test.go:5: why\n.*\nFAIL: 1 passed, 1 failed, 0 skipped`)
	f("process exits", `func TestA(t *testing.T) { println("why"); os.Exit(3) }`, nil, `why\n.*FAIL: 1 passed, 1 failed, 0 skipped`)
	f("does not build", `func TestA(t *testing.T) { why() }`, nil, `.*undefined: why\n.*FAIL: 0 passed, 1 failed, 0 skipped`)
	f("first of two runs fails", "", []string{"-count=x", "+", "."}, `.*-count.*FAIL: 1 passed, 0 failed, 0 skipped`)
}

func TestWatchdog(t *testing.T) {
	t.Parallel()
	f := func(script string, silence time.Duration, wantCode int, want string) {
		t.Helper()
		var out strings.Builder
		if code := watch(exec.Command("sh", "-c", script), &out, silence); code != wantCode || out.String() != want {
			t.Errorf("%s: got exit code %d and %q, want %d and %q", script, code, &out, wantCode, want)
		}
	}
	f("echo a; echo b >&2; exit 3", time.Hour, 3, "a\nb\n")
	f("ulimit -c 0; exec sleep 3600", time.Second, -1, "ended because no test has begun or ended for 1s\n")
}
