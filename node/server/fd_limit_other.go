//go:build !unix

package server

// MaxClientConns returns 0: there is no limit of file descriptors.
func MaxClientConns() int { return 0 }
