package fakeredis

import (
	"testing"

	"github.com/alicebob/miniredis/v2"
)

// Listen starts a miniredis on a free port until the test ends, for tests in real time.
func Listen(tb testing.TB) *miniredis.Miniredis {
	tb.Helper()
	server := miniredis.RunT(tb)
	tb.Cleanup(func() { Stop(server) })
	return server
}

// Stop closes a miniredis after its running commands have finished. Its own Close does not wait for them before it
// resets the server, so an INFO or a script that has just arrived would crash the process.
func Stop(server *miniredis.Miniredis) {
	if running := server.Server(); running != nil {
		running.Close()
	}
	server.Close()
}
