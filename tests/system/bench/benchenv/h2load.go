package benchenv

import (
	"os/exec"
	"regexp"
	"strconv"
	"testing"
)

var h2loadSummary = regexp.MustCompile(`(?s)protocol: h2.* (\d+) succeeded, 0 failed, 0 errored.*\((\d+)\) data`)

// RunH2Load runs h2load, and returns the number of responses and the sum of their body sizes. It fails the benchmark
// unless all requests succeed over HTTP/2.
func RunH2Load(tb testing.TB, args ...string) (responses, bodyBytes int) {
	tb.Helper()
	out, err := exec.CommandContext(tb.Context(), "h2load", args...).CombinedOutput()
	match := h2loadSummary.FindStringSubmatch(string(out))
	if err != nil || match == nil {
		tb.Fatalf("h2load %v: %v\n%s", args, err, out)
	}

	responses, _ = strconv.Atoi(match[1]) // the pattern allows only digits
	bodyBytes, _ = strconv.Atoi(match[2])
	return responses, bodyBytes
}
