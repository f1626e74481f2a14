package file

import "golang.org/x/sys/unix"

// IsMountPoint reports whether a file is mounted on its own, as with "docker run -v" or a subPath in Kubernetes. Such a
// mount stays with the old file when the file is replaced outside. It follows symbolic links. The result is false if
// the file does not exist, and before Linux 5.8.
func IsMountPoint(path string) bool {
	// Comparing the devices of the file and its directory would miss a mount from the same file system.
	var stat unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, 0, 0, &stat)
	return err == nil && stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}
