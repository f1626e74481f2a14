//go:build linux

package benchenv

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/bench/results"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Milliseconds returns a duration as a number.
func Milliseconds(d time.Duration) float64 { return 1000 * d.Seconds() }

// Conditions says what was measured, when and on which machine.
func Conditions(command string) string {
	machine := harness.Inspect()
	return fmt.Sprintf("Commit %s, %s, `%s`. Machine: %s cores (%s), one of them for the proxy; %s.\n",
		machine.Commit, time.Now().UTC().Format("2006-01-02 15:04 UTC"), command, machine.Cores, results.Processor(), machine.Go)
}

// WriteTable replaces a marked section of a document; see [results.Replace].
func WriteTable(tb testing.TB, path, name, text string) {
	tb.Helper()
	document, err := os.ReadFile(path)
	if err != nil {
		tb.Fatal(err)
	}
	replaced, err := results.Replace(string(document), name, text)
	if err != nil {
		tb.Fatalf("cannot write the table to %s: %v", path, err)
	}
	if err := os.WriteFile(path, []byte(replaced), 0o644); err != nil {
		tb.Fatal(err)
	}
}
