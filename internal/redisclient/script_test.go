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

// A call that has certainly not run can be charged again. For any other, that could charge it twice.
func TestOnlyCertainRefusalsCountAsNotExecuted(t *testing.T) {
	t.Parallel()

	// The call was never sent, or Redis itself has refused it.
	for _, err := range []error{
		ErrNotSent,
		&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED},
		errorReply("OOM command not allowed when used memory > 'maxmemory'."),
		errorReply("ERR Error running script (call to f_1): @user_script:9: -READONLY You can't write"),
		errorReply("ERR The user executing the script can't run this command script: 1f, on @user_script:12."),
		errorReply("ERR max number of clients reached"),
	} {
		if !WasNotExecuted(err) {
			t.Errorf("%v: the call counts as perhaps executed, want not executed", err)
		}
	}

	// The connection broke, or a proxy has given up on a call that it may have forwarded.
	for _, err := range []error{
		io.EOF,
		errorReply("ERR backend BUSY for too long"),
		errorReply("upstream failure"),         // Envoy
		errorReply("ERR Connection timed out"), // twemproxy
	} {
		if WasNotExecuted(err) {
			t.Errorf("%v: the call counts as not executed, want perhaps executed", err)
		}
	}
}
