//go:build !linux

package server

import (
	"net"
	"time"
)

func limitSendBuffers(*net.TCPListener) {}

func setAckTimeout(*net.TCPConn, time.Duration) {}

// sendProgress returns nothing, so on this system each write must end within the timeout.
func sendProgress(*net.TCPConn) (received uint64, pause time.Duration) { return 0, 0 }

func hasUnsent(*net.TCPConn) bool { return false }

// peerClosed returns false: on this system it is only noticed when the response is written.
func peerClosed(*net.TCPConn) bool { return false }

// On this system, a client that connects at the very moment when the port closes can lose its request.

func ignoreNewClients(*net.TCPListener) {}

func hasPendingConn(*net.TCPListener) bool { return false }
