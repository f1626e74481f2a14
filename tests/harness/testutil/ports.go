package testutil

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"syscall"
	"testing"
)

// Test processes that run at the same time must not get the same ports. So each process claims
// blocks of ports: it listens on the first port of a block as long as it lives, and hands out the
// others. The blocks lie below the ports that the system assigns by itself.
const (
	firstBlock = 10_000
	blockSize  = 100
	blocks     = 220
)

// block is what is left of the block that was claimed last.
var block struct {
	sync.Mutex
	next, end int
	claims    []net.Listener // on the first port of each block; never closed
}

// Ports returns n consecutive ports that are free on 127.0.0.1. No other test gets them.
func Ports(tb testing.TB, n int) []int {
	tb.Helper()
	block.Lock()
	defer block.Unlock()

	for {
		if block.next+n > block.end && !claimBlock() {
			tb.Fatalf("cannot claim a block of ports between %d and %d", firstBlock, firstBlock+blocks*blockSize)
		}

		var ports []int
		for len(ports) < n && isClosed(Loopback(block.next+len(ports))) {
			ports = append(ports, block.next+len(ports))
		}
		if len(ports) == n {
			block.next += n
			return ports
		}
		block.next += len(ports) + 1 // another program uses this one
	}
}

func claimBlock() bool {
	for _, i := range rand.Perm(blocks) {
		first := firstBlock + i*blockSize
		if claim, err := net.Listen("tcp", Loopback(first)); err == nil {
			block.claims = append(block.claims, claim)
			block.next = first + 1
			block.end = first + blockSize
			return true
		}
	}
	return false
}

// WaitUntilClosed waits until a port from [Ports], whose listener this process has closed, refuses connections and can
// be bound again.
//
// Closing a listener is not enough for that. If a parallel test is starting a process, the child holds a copy of every
// socket between fork and exec, and the port stays open until then.
func WaitUntilClosed(tb testing.TB, addr string) {
	tb.Helper()
	Eventually(tb, addr+" refuses connections", func() bool { return isClosed(addr) })
}

// isClosed reports whether a port refuses connections. It does not bind the port to find out, because a child process
// could inherit that socket.
func isClosed(addr string) bool {
	conn, err := net.DialTimeout("tcp", addr, Timeout)
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED)
	}

	_ = conn.Close()
	return false
}

// Loopback returns the address of a port on 127.0.0.1.
func Loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// Addresses returns the addresses of ports on 127.0.0.1.
func Addresses(ports []int) []string {
	var all []string
	for _, port := range ports {
		all = append(all, Loopback(port))
	}
	return all
}
