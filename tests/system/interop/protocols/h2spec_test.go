package protocols

import (
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/summerwind/h2spec/config"
	"github.com/summerwind/h2spec/generic"
	"github.com/summerwind/h2spec/hpack"
	"github.com/summerwind/h2spec/http2"
	"github.com/summerwind/h2spec/spec"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// exception is the one case that fails: without TLS, the gateway takes an invalid preface for a malformed request over
// HTTP/1.1, and responds to that.
const exception = "Sends invalid connection preface"

// The server passes all but one of the h2spec cases in strict mode.
func TestH2Spec(t *testing.T) {
	gateway := harness.Start(t, harness.Config{Sections: `
routes:
  - path: /*
    respond: {body: "long enough for the cases about flow control"}
`}.YAML())
	host, port, _ := net.SplitHostPort(gateway.Addr)
	number, _ := strconv.Atoi(port)
	options := &config.Config{
		Host:         host,
		Port:         number,
		Path:         "/",
		Timeout:      5 * time.Second, // for each case; only slack
		MaxHeaderLen: 4000,            // the default of h2spec's command
		Strict:       true,
	}

	passed := 0
	for _, suite := range []*spec.TestGroup{generic.Spec(), http2.Spec(), hpack.Spec()} {
		suite.Test(options)
		passed += suite.PassedCount
		reportFailures(t, suite)
	}

	// These are all cases of this version of h2spec but the exception, so the number shows that none was skipped.
	if passed != 145 {
		t.Errorf("%d cases passed, want 145", passed)
	}
}

// reportFailures fails the test for each failed case of a group and its subgroups, except for the known exception.
func reportFailures(t *testing.T, group *spec.TestGroup) {
	t.Helper()
	for _, test := range group.Tests {
		if test.Result != nil && test.Result.Failed && test.Desc != exception {
			t.Errorf("%s %s: %v", group.ID(), test.Desc, test.Result.Error)
		}
	}
	for _, child := range group.Groups {
		reportFailures(t, child)
	}
}
