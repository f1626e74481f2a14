package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"github.com/go-api-gateway-pro/gateway/node/config/file"
)

// files manages the configuration files of the nodes. Each node reads its own copy of the original, so that the user
// can edit one copy and see configuration drift.
type files struct {
	original, dir string
	last          file.Contents // what copyToNodes last copied, to detect changes
}

// path returns the path of the configuration file for the node with the given number, counted from 1.
func (f *files) path(number int) string {
	return filepath.Join(f.dir, fmt.Sprintf("node-%d.yaml", number))
}

// create creates the directory and the copies.
func (f *files) create(nodes int) error {
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return fmt.Errorf("cannot create %s, choose another with -dir: %w", f.dir, err)
	}
	return f.copyToNodes(nodes)
}

// copyToNodes copies the original configuration file to each node's path, together with the api_keys_file that it
// names, if any. It does nothing if neither file has changed since the last copy. It also ignores an empty
// configuration file, because some editors truncate a file before they write it.
func (f *files) copyToNodes(nodes int) error {
	contents, err := file.Read(f.original)
	err = cmp.Or(err, contents.APIKeysErr)
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", f.original, err)
	}
	if len(contents.Text) == 0 || contents.Equal(f.last) {
		return nil
	}

	// A node looks for api_keys_file next to its configuration file. All nodes have theirs in f.dir, so they share one
	// copy of the keys, and the path for node 1 is the path for all.
	if keysPath := file.APIKeysPath(f.path(1), contents.Text); keysPath != "" {
		if err := replace(keysPath, contents.APIKeys); err != nil {
			return fmt.Errorf("cannot write %s: %w", keysPath, err)
		}
	}
	for number := 1; number <= nodes; number++ {
		if err := replace(f.path(number), contents.Text); err != nil {
			return fmt.Errorf("cannot copy %s: %w", f.original, err)
		}
	}

	f.last = contents
	return nil
}

// replace replaces a file atomically.
func replace(path string, text []byte) error {
	fresh := path + ".new"
	if err := os.WriteFile(fresh, text, 0o600); err != nil {
		return err
	}
	return os.Rename(fresh, path)
}
