package redisclient

import (
	"io"
	"net"
	"syscall"
	"testing"
)

// errorReply is an error that a server has sent.
type errorReply string

func (e errorReply) Error() string { return string(e) }
func (errorReply) RedisError()     {}

func TestWasNotExecuted(t *testing.T) {
	t.Parallel()
	f := func(err error, want bool) {
		t.Helper()
		if got := WasNotExecuted(err); got != want {
			t.Errorf("%v: got %t, want %t", err, got, want)
		}
	}

	f(ErrNotSent, true)
	f(&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, true)
	f(errorReply("OOM command not allowed when used memory > 'maxmemory'."), true)
	f(errorReply("ERR Error running script (call to f_1): @user_script:9: -READONLY You can't write"), true)
	f(errorReply("ERR The user executing the script can't run this command script: 1f, on @user_script:12."), true)
	f(errorReply("ERR max number of clients reached"), true)

	f(io.EOF, false)
	f(errorReply("ERR backend BUSY for too long"), false)
	f(errorReply("upstream failure"), false)         // Envoy
	f(errorReply("ERR Connection timed out"), false) // twemproxy
}
