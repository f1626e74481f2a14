//go:build !linux

package server

import (
	"net"
	"time"
)

func limitSendBuffers(*net.TCPListener) {}

func setAckTimeout(*net.TCPConn, time.Duration) {}

// receivedBytes returns 0, so on this system each write must finish within the timeout.
func receivedBytes(*net.TCPConn) uint64 { return 0 }

func hasUnsent(*net.TCPConn) bool { return false }

// peerClosed returns false. On this system, a disconnect is only noticed when the response is written.
func peerClosed(*net.TCPConn) bool { return false }

// On this system, a client that connects at the very moment when the port closes can lose its request.

func ignoreNewClients(*net.TCPListener) {}

func hasPendingConn(*net.TCPListener) bool { return false }
