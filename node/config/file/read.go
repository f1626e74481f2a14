// Package file reads and watches configuration files. What they contain is up to package config.
package file

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"

	"go.yaml.in/yaml/v3"
)

// Contents are the text of a configuration file and of its api_keys_file.
type Contents struct {
	Dir     string // of the configuration file; relative file names start there
	Text    []byte
	APIKeys []byte // nil if the file was not read
	// APIKeysErr says why the api_keys_file could not be read. It is reported with the other errors of the
	// configuration.
	APIKeysErr error
}

// Equal reports whether both files have the same text, and could be read.
func (c Contents) Equal(other Contents) bool {
	return bytes.Equal(c.Text, other.Text) && bytes.Equal(c.APIKeys, other.APIKeys) &&
		c.APIKeysErr == nil && other.APIKeysErr == nil
}

// Read reads a configuration file and its api_keys_file.
func Read(path string) (c Contents, err error) {
	c.Dir = filepath.Dir(path)
	if c.Text, err = os.ReadFile(path); err != nil {
		return c, fmt.Errorf("cannot read the configuration: %w", err)
	}
	if keysPath := APIKeysPath(path, c.Text); keysPath != "" {
		c.APIKeys, c.APIKeysErr = os.ReadFile(keysPath)
	}
	return c, nil
}

// APIKeysPath returns the path of the api_keys_file that the text of the configuration at path names, or "". Package
// config reports a text that is invalid.
func APIKeysPath(path string, text []byte) string {
	var names struct {
		File string `yaml:"api_keys_file"`
	}
	if !bytes.Contains(text, []byte("api_keys_file")) || yaml.Unmarshal(text, &names) != nil || names.File == "" {
		return ""
	}
	return filepath.Join(filepath.Dir(path), filepath.Base(names.File))
}
