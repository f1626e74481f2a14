package server

import "bytes"

// LineLimit rejects a header or a trailer section with too many lines while it is still incomplete. fasthttp parses the
// lines that have arrived, at 70 bytes each, and calls no hook while it waits for the rest.
//
// But it leaves those lines at the start of its read buffer, and passes the free part after them to Read. So LineLimit
// remembers the buffer, and looks at what precedes that part.
type LineLimit struct {
	BufferSize int // the server's ReadBufferSize

	buffer []byte
}

// Check must be called with the argument of each Read, and Read must return its error.
func (l *LineLimit) Check(free []byte) error {
	if len(free) == 0 || len(free) > l.BufferSize {
		return nil // a large part of a body bypasses the buffer
	}

	used := len(l.buffer) - len(free)
	if used < 0 || &l.buffer[used] != &free[0] {
		l.buffer = free
		return nil
	}

	const requestLine = 1
	if bytes.Count(l.buffer[:used], []byte("\n")) > requestLine+maxHeaderLines {
		return errTooManyLines
	}
	return nil
}

// Release lets go of the buffer. Call it when fasthttp does, if the connection stays open.
func (l *LineLimit) Release() { l.buffer = nil }
