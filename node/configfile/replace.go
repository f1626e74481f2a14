package configfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// historySuffix is the end of the name of the file with the history of pushes.
const historySuffix = ".pushed"

// Replace replaces the configuration file atomically, so that a crash leaves the old or the new one.
func Replace(path string, text []byte) error {
	file, info, err := resolveTarget(path)
	if err != nil {
		return err
	}
	return replace(file, text, info)
}

// CheckReplaceable performs every step of Replace except the last. It does not wait for the disk.
func CheckReplaceable(path string, text []byte) error {
	file, info, err := resolveTarget(path)
	if err != nil {
		return err
	}
	temporary, err := writeTemporary(file, text, info, (*os.File).Close)
	if err != nil {
		return err
	}
	defer os.Remove(temporary)
	return checkRenamable(file, temporary)
}

// WriteHistory saves the history of pushes beside the configuration file, with the same permissions.
func WriteHistory(path string, history []byte) error {
	file, info, err := resolveTarget(path)
	if err != nil {
		return err
	}
	return replace(file+historySuffix, history, info)
}

// ReadHistory returns what WriteHistory has saved, or nil.
func ReadHistory(path string) []byte {
	file, err := filepath.EvalSymlinks(path)
	if err != nil {
		return nil
	}
	history, _ := os.ReadFile(file + historySuffix) // a damaged or missing history is as good as none
	return history
}

// resolveTarget follows symbolic links. A read-only file is an error, although the permissions of its directory would
// allow replacing it.
func resolveTarget(path string) (string, fs.FileInfo, error) {
	file, err := filepath.EvalSymlinks(path)
	if err != nil {
		return "", nil, fmt.Errorf("cannot find the configuration file: %w", err)
	}
	info, err := os.Stat(file)
	if err != nil {
		return "", nil, fmt.Errorf("cannot find the configuration file: %w", err)
	}
	if info.Mode().Perm()&0o222 == 0 {
		return "", nil, fmt.Errorf("cannot replace the configuration file: %s is read-only", file)
	}
	return file, info, nil
}

func replace(file string, text []byte, like fs.FileInfo) error {
	temporary, err := writeTemporary(file, text, like, func(f *os.File) error { return errors.Join(f.Sync(), f.Close()) })
	if err != nil {
		return err
	}
	if err := os.Rename(temporary, file); err != nil {
		_ = os.Remove(temporary)
		return fmt.Errorf("cannot replace %s: %w", file, err)
	}
	if dir, err := os.Open(filepath.Dir(file)); err == nil {
		_ = dir.Sync() // not every file system supports it
		_ = dir.Close()
	}
	return nil
}

// writeTemporary writes text to a new file in the directory of another one. It gets the permissions and the
// owner of like.
func writeTemporary(file string, text []byte, like fs.FileInfo, closeFile func(*os.File) error) (string, error) {
	f, err := os.CreateTemp(filepath.Dir(file), "."+filepath.Base(file)+"-*")
	if err != nil {
		return "", fmt.Errorf("cannot write beside the configuration file: %w", err)
	}
	_, err = f.Write(text)
	if err = errors.Join(err, f.Chmod(like.Mode().Perm()), closeFile(f)); err != nil {
		_ = os.Remove(f.Name())
		return "", fmt.Errorf("cannot write beside the configuration file: %w", err)
	}
	copyOwner(f.Name(), like)
	return f.Name(), nil
}

// checkRenamable rejects a file that is a mount point, such as a single file mounted into a container: it cannot be
// replaced. Hard links cannot cross mounts either, so creating one shows it.
func checkRenamable(file, temporary string) error {
	link := temporary + ".probe"
	err := os.Link(file, link)
	if err == nil {
		return os.Remove(link)
	}
	if errors.Is(err, syscall.EXDEV) {
		return fmt.Errorf("%s is mounted as a single file; mount its directory instead", file)
	}
	return nil // the file system has no hard links
}
