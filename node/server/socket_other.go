//go:build !linux

package server

import (
	"net"
	"time"
)

func limitSendBuffers(*net.TCPListener) {}

const inheritsKeepAlive = false

func setKeepAlive(*net.TCPListener) {}

func setAckTimeout(*net.TCPConn, time.Duration) {}

// receivedBytes returns 0, because this system does not report a client's progress. So the write timeout is never
// extended.
func receivedBytes(*net.TCPConn) uint64 { return 0 }

func hasUnsent(*net.TCPConn) bool { return false }

// peerClosed returns false. On this system, a disconnect is only noticed when the response is written.
func peerClosed(*net.TCPConn) bool { return false }

// timeInBacklog returns 0, because this system does not report it. So the backlog is never shortened.
func timeInBacklog(*net.TCPConn) time.Duration { return 0 }

func setBacklog(*net.TCPListener, int) {}

func trimBacklog(*net.TCPListener, int) int { return 0 }

func readAvailable(*net.TCPConn, []byte) (n int, isSilent bool) { return 0, false }

func peekAvailable(*net.TCPConn, []byte) int { return 0 }

// The two functions below do nothing on this system, so a client that connects just as the port closes can lose its
// request.

func ignoreNewClients(*net.TCPListener) {}

func hasPendingConn(*net.TCPListener) bool { return false }
