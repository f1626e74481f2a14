//go:build unix

package server

import "syscall"

// maxReservedFDs is how many file descriptors are reserved for Redis, peers, files and idle upstream connections.
const maxReservedFDs = 1024

// MaxClientConns returns how many client connections the file descriptor limit allows. Each needs a second descriptor
// for the upstream connection of its request. Where there are few descriptors, half of them are reserved. 0 means no
// limit.
func MaxClientConns() int {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return 0
	}
	total := int(min(limit.Cur, 1<<30)) //nolint:gosec // bounded
	return (total - min(maxReservedFDs, total/2)) / 2
}
