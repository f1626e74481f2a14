//go:build !unix

package server

// MaxClientConns returns 0, which means no limit, because this system does not limit file descriptors.
func MaxClientConns() int { return 0 }
