package proxy

import (
	"os"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	// The cleanup goroutine of the pool ends up to an idle timeout after the last connection.
	cleaner := goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.(*HostClient).connsCleaner")
	// The server of fasthttp has a goroutine for the date of responses, which never ends.
	date := goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.updateServerDate.func1")
	// Its worker pool has a goroutine that wakes up every ten seconds, also after the server has stopped.
	sweep := goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.(*workerPool).Start.func2")
	code := m.Run()
	if code == 0 {
		if err := goleak.Find(cleaner, date, sweep); err != nil {
			os.Stderr.WriteString(err.Error() + "\n")
			code = 1
		}
	}
	os.Exit(code)
}
