//go:build !linux

package httpserver

import (
	"net"
	"time"
)

func limitSendBuffers(*net.TCPListener) {}

func setAckTimeout(*net.TCPConn, time.Duration) {}

// peerClosed returns false: on this system it is only noticed when the response is written.
func peerClosed(*net.TCPConn) bool { return false }
