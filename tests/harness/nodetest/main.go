package nodetest

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Main is the TestMain of packages that start nodes in the test process. Besides what [harness.Main] does, it fails the
// run if goroutines are left after all tests.
func Main(m *testing.M) { harness.Main(leakCheck{m}) }

// leakCheck runs the tests and then waits until all goroutines that they started have returned.
type leakCheck struct{ tests *testing.M }

func (c leakCheck) Run() int {
	_ = flag.Set("test.parallel", "16") // most tests wait; the -parallel flag overrides this
	if code := c.tests.Run(); code != 0 {
		return code
	}
	if harness.UsesContainers {
		return 0 // testcontainers keeps its connections to Docker
	}

	// fasthttp keeps the date for the whole process. Its other goroutine returns some seconds after a client.
	fasthttp := []goleak.Option{
		goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.updateServerDate.func1"),
		goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.(*HostClient).connsCleaner"),
	}
	err := goleak.Find(fasthttp...)
	for start := time.Now(); err != nil && time.Since(start) < testutil.Timeout; {
		err = goleak.Find(fasthttp...)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "goroutines are left after all tests:", err)
		return 1
	}
	return 0
}
