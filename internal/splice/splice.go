// Package splice moves a body from one TCP socket to another inside the kernel, with splice(2).
//
// [net.TCPConn.ReadFrom] can do that too, but it loses data if a write times out, and has a pipe for any number of
// copies. Here, the caller waits for each socket under its own rules, and the pipes are bounded for the process.
//
// Only Linux has the system call. Elsewhere, and while all pipes are in use, [Open] returns nil, and the caller must
// copy the body itself.
package splice

// Source is a body that may be able to bypass Read.
type Source interface {
	// CanSplice reports whether SpliceTo may be called.
	CanSplice() bool
	// SpliceTo is like Read, but moves at most limit bytes into an empty pipe. If it has moved any, the error is nil or
	// io.EOF.
	SpliceTo(p *Pipe, limit int) (int, error)
}

// RawCall is the Read or the Write method of a [syscall.RawConn]. It calls try until that returns true, and waits for
// the socket in between.
type RawCall func(try func(socket uintptr) bool) error
