// Package file reads and watches configuration files. Package config interprets their contents.
package file

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/internal/textfile"
)

// Contents are the text of a configuration file and of its api_keys_file, as [textfile.Read] decodes them.
type Contents struct {
	Dir     string // directory of the configuration file, against which relative file names are resolved
	Text    []byte
	APIKeys []byte // nil if the file was not read
	// APIKeysErr says why the api_keys_file could not be read. It is reported with the other errors of the
	// configuration.
	APIKeysErr error
}

// Equal reports whether c and other have the same texts. It is false if either could not read its api_keys_file.
func (c Contents) Equal(other Contents) bool {
	return bytes.Equal(c.Text, other.Text) && bytes.Equal(c.APIKeys, other.APIKeys) &&
		c.APIKeysErr == nil && other.APIKeysErr == nil
}

// Read reads a configuration file and its api_keys_file. A failure to read the latter is stored in
// [Contents.APIKeysErr] instead of being returned.
func Read(path string) (c Contents, err error) {
	c.Dir = filepath.Dir(path)
	c.Text, err = textfile.Read(path)
	if err != nil {
		return c, fmt.Errorf("cannot read the configuration: %w", err)
	}

	if keysPath := APIKeysPath(path, c.Text); keysPath != "" {
		c.APIKeys, c.APIKeysErr = textfile.Read(keysPath)
	}
	return c, nil
}

// APIKeysPath returns the path of the api_keys_file for the configuration file at path, whose contents are text. It
// returns "" if there is no such file, or if text is invalid, which package config reports.
func APIKeysPath(path string, text []byte) string {
	const key = "api_keys_file"
	if !bytes.Contains(text, []byte(key)) {
		return ""
	}
	parsed, err := strictyaml.Parse(text)
	if err != nil || parsed.Root == nil || parsed.Root.Kind != yaml.MappingNode {
		return ""
	}

	for pair := range slices.Chunk(parsed.Root.Content, 2) {
		var name string
		if pair[0].Value == key && pair[1].Decode(&name) == nil && name != "" {
			return filepath.Join(filepath.Dir(path), filepath.Base(name))
		}
	}
	return ""
}
