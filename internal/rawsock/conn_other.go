//go:build !unix

package rawsock

import "net"

// Wrap returns the connection itself.
func Wrap(c net.Conn) net.Conn { return c }
