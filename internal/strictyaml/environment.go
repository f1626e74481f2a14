package strictyaml

import (
	"fmt"
	"os"
	"strings"
)

// Lookup returns the value of an environment variable, as [os.LookupEnv] does.
type Lookup func(name string) (string, bool)

// Read returns the value of the variable NAME. If that is unset or empty, NAME_FILE can name a file with the value, as
// in Docker's official images. Line breaks at the end of the file are removed.
//
// It is an error if both variables have a value, or if the file is unreadable or empty. Errors never contain the value.
func (lookup Lookup) Read(name string) (value string, isSet bool, err error) {
	value, isSet = lookup(name)

	fileVariable := name + "_FILE"
	path, hasPath := lookup(fileVariable)
	if !hasPath || path == "" {
		return value, isSet, nil
	}
	if value != "" {
		return "", false, fmt.Errorf("only one of %s and %s may have a value, got both", name, fileVariable)
	}

	contents, err := os.ReadFile(path)
	if err != nil {
		return "", false, fmt.Errorf("%s must name a readable file: %w", fileVariable, err)
	}

	value = strings.TrimRight(string(contents), "\r\n")
	if strings.TrimSpace(value) == "" {
		return "", false, fmt.Errorf("%s must name a file with a value, got the empty file %s", fileVariable, path)
	}
	return value, true, nil
}
