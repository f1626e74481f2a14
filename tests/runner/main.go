// Runner runs `go test` with its arguments; a + among them begins the arguments of another `go test`. The last lines of
// its output say whether all tests have passed, and then what this machine could not run, and why. That is no failure,
// except with CI=true (see tests/harness/require.go). Start it with tests/run.sh.
package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// Most tests wait for something, so more packages and tests run at the same time than there are cores. The profile of
// cmd/gateway would compile all packages a second time. Linking is faster without debug information. make lint runs
// go vet.
const goTest = "test -json -vet=off -timeout 15m -p 4 -parallel 8 -pgo=off -ldflags=-w"

func main() {
	if len(os.Args) > 2 && os.Args[1] == "-watchdog" {
		os.Exit(watch(exec.Command(os.Args[2], os.Args[3:]...), os.Stdout, maxSilence))
	}
	passed, err := run(".", os.Args[1:], os.Stdout)
	if err != nil {
		fmt.Fprintln(os.Stderr, "cannot run the tests:", err)
	}
	if !passed {
		os.Exit(1)
	}
}

// run runs the tests in a directory, and reports whether they have passed.
func run(dir string, args []string, out io.Writer) (passed bool, err error) {
	notRun, err := os.CreateTemp("", "not-run")
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, notRun.Close(), os.Remove(notRun.Name())) }()
	cgo := cmp.Or(os.Getenv("CGO_ENABLED"), "0") // no C compiler is needed

	s := newSummary(out, slices.Contains(args, "-v"))
	passed = true
	for args = append(args, "+"); len(args) > 0; {
		end := slices.Index(args, "+")
		cmd := exec.Command("go", slices.Concat(strings.Fields(goTest), args[:end])...)
		cmd.Dir, cmd.Stdout, cmd.Stderr = dir, s, s
		cmd.Env = append(os.Environ(), "CGO_ENABLED="+cgo, "NOT_RUN_FILE="+notRun.Name())
		if err := cmd.Run(); cmd.ProcessState == nil {
			return false, err
		}
		passed, args = passed && cmd.ProcessState.Success(), args[end+1:]
	}

	verdict := "PASS"
	if !passed {
		verdict = "FAIL"
	}
	fmt.Fprintf(out, "%s: %d passed, %d failed, %d skipped\n", verdict, s.results["pass"], s.results["fail"], s.results["skip"])
	lines, err := io.ReadAll(notRun)
	fmt.Fprint(out, strings.Join(slices.Compact(slices.Sorted(strings.Lines(string(lines)))), ""))
	return passed, err
}
