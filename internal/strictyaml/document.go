package strictyaml

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Position is the position of a value in a file. Both numbers start at 1; columns count characters.
type Position struct {
	Line, Column int
	IsEmpty      bool // the key keeps its default, for example because it is null; see [Document.IsSet]
	HasVariable  bool // the value, or an element of the list, depends on the environment
	IsOff        bool // the value is a section that is switched off
	IsUnknown    bool // the value is a placeholder; see [Options.AllowsUnset]
	Key          *Key // set only for a placeholder

	// Variable names the environment variable that the value came from, if the value is not in the file and so has no
	// line. See [Document.DecodeDefault].
	Variable string
}

// Document is the text of a file and the positions of its values.
type Document struct {
	Root      *yaml.Node          // nil if the text is empty
	Positions map[string]Position // by path
	// Replaced has, by path, the values from merge keys (<<) that were dropped because the section already had that
	// key.
	Replaced map[string][]*yaml.Node
	// Guessed has the paths of the numbers, booleans and on/off switches whose variables are not set, and which got a
	// placeholder value. They are listed because, unlike placeholder texts, they look like real values.
	Guessed []string
	// Nulls are the keys and list elements that are written without a value.
	Nulls []Null

	written  map[string]string // texts as they were written, by decoded text; see [Document.AsWritten]
	lines    []string          // the lines of the file, with secrets masked; see [redact]
	warnings map[string]bool   // see [Document.Warnings]
	origins  map[string]string // where inherited values came from, by path; see [Document.Inherit]

	included  map[string]string          // the file and line of an element, by path; see [Document.Include]
	undecoded map[string][]secret.String // by path; see [Document.Undecoded]

	// offKeys has each key name that occurs in the path of a section that is off. [Diff] uses it to find the fields
	// that may be off. It has names rather than paths, so that defaults.retry: off also covers routes[2].retry, which
	// inherits it.
	offKeys map[string]bool
}

// Null is a key or a list element without a value. It keeps its default.
type Null struct {
	Path string
	Key  Key
}

func newDocument() *Document {
	return &Document{
		Positions: map[string]Position{},
		Replaced:  map[string][]*yaml.Node{},
		written:   map[string]string{},
		warnings:  map[string]bool{},
		origins:   map[string]string{},
		included:  map[string]string{},
		undecoded: map[string][]secret.String{},
		offKeys:   map[string]bool{},
	}
}

// Warnings describes the values of variables that are valid, but probably not intended. It does not quote them.
func (d *Document) Warnings() []string { return slices.Sorted(maps.Keys(d.warnings)) }

// warn records a warning, unless it is empty.
func (d *Document) warn(warning string) {
	if warning != "" {
		d.warnings[warning] = true
	}
}

// AsWritten returns a decoded text as the file has it, with ${NAME} instead of the variable's value. Use it to show a
// text, because variables may hold secrets.
func (d *Document) AsWritten(text string) string { return cmp.Or(d.written[text], text) }

// Undecoded returns the secrets in the list at a path that were changed by decoding their NAME_FILE. Each has the bytes
// of its file as they are, including the byte order mark.
func (d *Document) Undecoded(path string) []secret.String { return d.undecoded[path] }

// Derive records that text was assembled from two decoded texts, and returns text. If first or second has variables,
// text may contain their secret values. [Document.AsWritten] then returns both as they were written, joined by " + ",
// instead of text.
func (d *Document) Derive(text, first, second string) string {
	if d.written[text] == "" && d.written[first]+d.written[second] != "" {
		d.written[text] = d.AsWritten(first) + " + " + d.AsWritten(second)
	}
	return text
}

// Show converts the decoded value at a path to maps, lists and scalars for display. Variables appear as ${NAME} instead
// of their values. A secret appears as ***, unless it was written as a single variable, whose name is shown.
func (d *Document) Show(v reflect.Value, path string) any { return d.show(Field{Key{path: path}, v}) }

func (d *Document) show(f Field) any {
	v := reflect.Indirect(f.Value)
	switch {
	case d.IsOff(f.path):
		return "off"
	case !v.IsValid():
		return nil
	case v.Kind() == reflect.Slice && v.Len() == 1 && f.Is("single"):
		return d.show(f.index(0))
	case v.Kind() == reflect.Slice:
		list := make([]any, v.Len())
		for i := range list {
			list[i] = d.show(f.index(i))
		}
		return list
	case hasKeys(v.Type()):
		section := map[string]any{}
		d.eachChild("", Field{f.Key, v}, nil, nil, func(key string, value Field) { section[key] = d.show(value) })
		return section
	case v.Kind() == reflect.String && reference.MatchString(d.written[v.String()]):
		return d.written[v.String()]
	case v.Kind() == reflect.String, v.Kind() == reflect.Struct:
		_, shown := d.format(f.Key, v)
		return shown
	default:
		return f.displayValue(v)
	}
}

// IsSet reports whether the file has a value for a path.
func (d *Document) IsSet(path string) bool {
	p, known := d.Positions[path]
	return known && !p.IsEmpty
}

// IsOff reports whether the section at a path is switched off, there or where it is inherited from.
func (d *Document) IsOff(path string) bool { return d.Position(path).IsOff }

// Inherit records that the value at path was copied from the path origin. Errors about the copy then point to the line
// of the original. [Document.IsSet] is not affected, so it stays false for an inherited value.
func (d *Document) Inherit(path, origin string) { d.origins[path] = origin }

// Include decodes another file into what dst points to, as if it stood at path. origin is the path of the key that
// names that file. All included values and their problems get the position of that key. If the file is a list, the
// problems of an element also name its line in that file.
func (d *Document) Include(file File, dst any, path, origin string, options Options) error {
	if file.Root == nil {
		return nil
	}

	for i, element := range file.Root.Content {
		d.included[fmt.Sprintf("%s[%d]", path, i)] = fmt.Sprintf("line %d of %s", element.Line, file.Name)
	}

	moveTo(file.Root, d.Positions[origin])
	decoder := newDecoder(d, options)
	decoder.escaped = file.escaped
	decoder.bareKeys = file.bareKeys
	decoder.decodeValue(file.Root, reflect.ValueOf(dst).Elem(), path)
	return errors.Join(decoder.errs...)
}

// moveTo sets the position of a node and all its descendants.
func moveTo(n *yaml.Node, p Position) {
	n.Line = p.Line
	n.Column = p.Column
	for _, child := range n.Content {
		moveTo(child, p)
	}
}

// Position returns where the value at a path is written, even if it was inherited.
func (d *Document) Position(path string) Position {
	p, _ := d.position(path)
	return p
}

// Unknown returns the sorted paths of all placeholders, see [Options.AllowsUnset].
func (d *Document) Unknown() (paths []string) {
	for path, p := range d.Positions {
		if p.IsUnknown {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return paths
}

// position returns where a value is written, and whether it was inherited. A missing value has the position of its
// section.
func (d *Document) position(path string) (p Position, isInherited bool) {
	for at := path; at != "" && p.Line == 0 && p.Variable == ""; at = parentPath(at) {
		if origin, ok := d.origins[at]; ok {
			p, _ = d.position(origin + path[len(at):])
			return p, true
		}
		p = d.Positions[at]
	}
	return p, false
}

// Join merges the errors from decoding (notDecoded) with the errors from later validation (found), and adds the
// position in the file to each. Either can be nil.
//
// It reports each mistake only once. It drops a validation error if the value or its enclosing section could not be
// decoded, because validation then saw a value that is not in the file. It also drops errors about placeholders, and
// repetitions of an error for a value that several sections inherit.
func (d *Document) Join(notDecoded, found error) error {
	errs := []error{notDecoded}

	failed := map[string]bool{}
	for _, e := range check.Fields(notDecoded) {
		failed[e.Path] = true
	}

	reported := map[check.FieldError]bool{}
	for _, e := range check.Fields(found) {
		at, isInherited := d.position(e.Path)
		original := check.FieldError{Line: at.Line, Column: at.Column, Text: e.Text}
		isRepeated := isInherited && reported[original]
		reported[original] = true

		wasDecoded := !failed[e.Path] && !failed[parentPath(e.Path)]
		if !isRepeated && !at.IsUnknown && wasDecoded {
			errs = append(errs, e)
		}
	}
	return d.Locate(errors.Join(errs...))
}

// Locate returns each joined error as a [check.FieldError] with its position and its source line. A missing value has
// the position of its section.
func (d *Document) Locate(err error) error {
	var errs []error
	for _, e := range check.Fields(err) {
		if e.Line == 0 {
			at := d.Position(e.Path)
			e.Line = at.Line
			e.Column = at.Column
			if at.Variable != "" {
				e.Text += " (from the environment variable " + at.Variable + ")"
			}
		}

		element, _, _ := strings.Cut(e.Path, ".")
		if place := d.included[element]; place != "" {
			e.Text += "; see the entry at " + place
		}

		if e.Line > 0 && e.Line <= len(d.lines) {
			e.Source = d.lines[e.Line-1]
		}
		errs = append(errs, e)
	}
	return errors.Join(errs...)
}

// parentPath returns the path of the section or list that contains a value.
func parentPath(path string) string { return path[:max(strings.LastIndexAny(path, ".["), 0)] }
