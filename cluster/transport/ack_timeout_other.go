//go:build !linux

package transport

import (
	"net"
	"time"
)

// setAckTimeout does nothing, because TCP_USER_TIMEOUT is specific to Linux.
func setAckTimeout(*net.TCPConn, time.Duration) {}
