//go:build unix

package server

import "syscall"

// maxReservedFDs is how many file descriptors are reserved for Redis, peers, files and idle upstream connections.
const maxReservedFDs = 1024

// MaxClientConns returns how many client connections the file descriptor limit allows, or 0 if the limit is unknown.
// Each connection needs a second descriptor for the upstream connection of its request. If there are few descriptors,
// half of them are reserved.
func MaxClientConns() int {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return 0
	}

	total := int(min(limit.Cur, 1<<30)) //nolint:gosec // bounded
	reserved := min(maxReservedFDs, total/2)
	return (total - reserved) / 2
}
