package integration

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

func TestMain(m *testing.M) { harness.Main(leakCheck{m}) }

// leakCheck fails the run if goroutines are left after all tests.
type leakCheck struct{ *testing.M }

func (c leakCheck) Run() int {
	_ = flag.Set("test.parallel", "16") // these tests mostly wait; the command line may say otherwise
	if code := c.M.Run(); code != 0 {
		return code
	}
	fasthttp := []goleak.Option{ // these goroutines end seconds after the server, or never
		goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.updateServerDate.func1"),
		goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.(*workerPool).Start.func2"),
	}
	err := goleak.Find(fasthttp...)
	for start := time.Now(); err != nil && time.Since(start) < testutil.Timeout; {
		err = goleak.Find(fasthttp...)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}
