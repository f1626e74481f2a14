package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"

	"github.com/go-api-gateway-pro/gateway/node/configfile"
)

// files are the configuration files of the nodes. Each node has its own copy of the original, so that one
// of them can be changed.
type files struct {
	original, dir string
	last          []byte // text of the original when it was copied
}

// path returns the path of the copy for a node.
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

// copyToNodes copies the original to all nodes if it has changed. An empty file is ignored, because some
// editors write one first.
func (f *files) copyToNodes(nodes int) error {
	text, err := configfile.Read(f.original)
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", f.original, err)
	}
	if len(text) == 0 || bytes.Equal(text, f.last) {
		return nil
	}
	if keysFile := configfile.APIKeysFile(f.original); keysFile != "" {
		keys, err := os.ReadFile(keysFile)
		if err == nil {
			err = replace(filepath.Join(f.dir, filepath.Base(keysFile)), keys)
		}
		if err != nil {
			return fmt.Errorf("cannot copy %s: %w", keysFile, err)
		}
	}
	raw, err := configfile.ReadRaw(f.original)
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", f.original, err)
	}
	for number := 1; number <= nodes; number++ {
		if err := replace(f.path(number), raw); err != nil {
			return fmt.Errorf("cannot copy %s: %w", f.original, err)
		}
	}
	f.last = text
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
