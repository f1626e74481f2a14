//go:build !linux

package transport

import "net"

// finishOnClose does nothing, because only Linux can send a FIN without leaving the local port in TIME_WAIT.
func finishOnClose(net.Conn, bool) {}
