//go:build !unix

package proxy

import "io"

// isIdle cannot inspect sockets on this platform.
func (c *conn) isIdle() bool { return true }

type requestWrite struct{}

func (c *conn) writeRequest(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.wrote = n > 0
	return n, err
}

func (r *responseBody) relayChunks(io.Writer) (int64, error) { return 0, nil }
