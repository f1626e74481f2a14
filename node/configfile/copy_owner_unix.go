//go:build unix

package configfile

import (
	"io/fs"
	"os"
	"syscall"
)

// copyOwner gives a file the owner of another one. Only root may do that, and only root needs it. So errors
// are ignored.
func copyOwner(path string, like fs.FileInfo) {
	if owner, ok := like.Sys().(*syscall.Stat_t); ok {
		_ = os.Chown(path, int(owner.Uid), int(owner.Gid))
	}
}
