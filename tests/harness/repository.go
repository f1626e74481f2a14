package harness

import (
	"os"
	"path/filepath"
)

// Path returns the absolute path of a file of the repository, such as "deploy/Dockerfile". Path(".") is its root.
func Path(name string) string {
	return filepath.Join(repositoryRoot, name)
}

// repositoryRoot is found at startup, because some tests change the working directory.
var repositoryRoot = findRepositoryRoot()

// findRepositoryRoot returns the closest directory above the working directory that has the gateway's main package.
// Outside a repository it returns the root of the file system, where the files will not be found.
func findRepositoryRoot() string {
	dir, _ := os.Getwd()
	for dir != filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "cmd", "gateway", "main.go")); err == nil {
			break
		}
		dir = filepath.Dir(dir)
	}
	return dir
}
