//go:build unix

package server

import "syscall"

// maxReservedFDs is how many file descriptors are kept from clients, for Redis, other nodes, files, the pipes of
// package splice, and idle upstream connections.
const maxReservedFDs = 1024

// MaxClientConns returns how many client connections fit into the file descriptor limit, or 0 if the limit is unknown.
// It sets maxReservedFDs aside, but at most half of the limit. Each connection then counts twice, because its request
// needs another descriptor for the upstream connection.
func MaxClientConns() int {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return 0
	}

	total := int(min(limit.Cur, 1<<30))
	reserved := min(maxReservedFDs, total/2)
	return (total - reserved) / 2
}
