//go:build !linux

package file

// IsMountPoint reports whether a file is mounted on its own, which it detects only on Linux.
func IsMountPoint(string) bool { return false }
