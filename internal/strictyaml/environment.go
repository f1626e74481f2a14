package strictyaml

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/textfile"
)

// Lookup returns the value of an environment variable, as os.LookupEnv does.
type Lookup func(name string) (string, bool)

// Read returns the value of the variable NAME. If that is unset or empty, NAME_FILE can name a file with the value, as
// in Docker's official images. [textfile.Decode] decodes the file, and line breaks at its end are removed.
//
// It is an error if both variables have a value, or if the file is unreadable or empty. Errors never contain the value.
func (lookup Lookup) Read(name string) (value string, isSet bool, err error) {
	return lookup.read(name, textfile.Decode)
}

// readUndecoded is [Lookup.Read], but takes the bytes of a file as they are.
func (lookup Lookup) readUndecoded(name string) (value string, isSet bool, err error) {
	return lookup.read(name, func(data []byte) []byte { return data })
}

func (lookup Lookup) read(name string, decode func([]byte) []byte) (value string, isSet bool, err error) {
	value, isSet = lookup(name)

	fileVariable := name + "_FILE"
	path, hasPath := lookup(fileVariable)
	if !hasPath || path == "" {
		return value, isSet, nil
	}
	if value != "" {
		return "", false, fmt.Errorf("only one of %s and %s may have a value, got both", name, fileVariable)
	}

	contents, err := textfile.ReadBytes(path)
	if err != nil {
		// Unwrap removes the path, because somebody may have put the secret itself into the variable.
		return "", false, fmt.Errorf("%s must name a readable file: %w", fileVariable, errors.Unwrap(err))
	}

	value = strings.TrimRight(string(decode(contents)), "\r\n")
	if strings.TrimSpace(value) == "" {
		return "", false, fmt.Errorf("%s must name a file with a value, got the empty file %s", fileVariable, path)
	}
	return value, true, nil
}

// ReadSecret is [Lookup.Read] with the checks that a secret in a configuration gets. The warning is usually empty.
func (lookup Lookup) ReadSecret(name string) (value, warning string, err error) {
	value, _, err = lookup.Read(name)
	if err != nil {
		return "", "", err
	}

	origin := lookup.origin(name)
	err = cmp.Or(checkVariable(origin, value, false), checkCredentialVariable(origin, value))
	return value, credentialWarning(origin, value), err
}

// origin names the source of a variable's value in messages.
func (lookup Lookup) origin(name string) string {
	if path, _ := lookup(name + "_FILE"); path != "" {
		return name + " (from " + name + "_FILE)"
	}
	return name
}

// only returns a Lookup in which all other variables are unset.
func (lookup Lookup) only(variable string) Lookup {
	return func(name string) (string, bool) {
		if name != variable {
			return "", false
		}
		return lookup(name)
	}
}

// DecodeDefault makes an environment variable the default of the key at path, whose value dst points to. It leaves dst
// unchanged if the key is written, if its section is off, or if the variable is unset, empty or a service link.
//
// [Document.IsSet] stays false for the key, and [Document.Locate] names the variable in its errors.
func (d *Document) DecodeDefault(path, variable string, dst any, options Options) error {
	section := d.Position(parentPath(path))
	if _, isWritten := d.Positions[path]; isWritten || section.IsOff {
		return nil
	}

	decoder := newDecoder(newDocument(), options)
	decoder.warnings = d.warnings
	decoder.undecoded = d.undecoded
	decoder.key.Tag = reflect.StructTag(fmt.Sprintf("yaml:%q", path[strings.LastIndex(path, ".")+1:]))
	target := reflect.ValueOf(dst).Elem()

	// Only a secret can come from a file. A variable such as LOG_ACCESS_FILE probably belongs to another program.
	if !isSecret(target.Type()) {
		decoder.options.Lookup = decoder.options.Lookup.only(variable)
	}

	value, isSet, err := decoder.options.Lookup.Read(variable)
	if err != nil {
		return check.Section(path, err)
	}

	if !isSet || value == "" || isServiceLink(variable, value) {
		if options.AllowsUnset {
			// The file is being checked without its environment, and the real environment may set this variable. Record
			// HasVariable, so that [Document.Ignored] does not report the keys that need this one.
			d.Positions[path] = Position{Line: section.Line, Column: section.Column, IsEmpty: true, HasVariable: true}
		}
		return nil
	}

	d.Positions[path] = Position{IsEmpty: true, HasVariable: true, Variable: variable}
	node := &yaml.Node{Kind: yaml.ScalarNode, Value: "${" + variable + "}"}
	decoder.decodeValue(node, target, path)
	return errors.Join(decoder.errs...)
}

// isServiceLink reports whether a variable holds the address of another program. For a Service named admin, Kubernetes
// sets ADMIN_PORT=tcp://10.96.0.7:80 in all pods of the namespace, and Docker does so for a linked container. Their
// other variables, such as ADMIN_SERVICE_HOST, have names that no default uses (TestServiceLinksAreIgnored).
func isServiceLink(variable, value string) bool {
	return strings.HasSuffix(variable, "_PORT") && strings.Contains(value, "://")
}
