package strictyaml

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Change is a value that differs between two files. Secrets are ***, and text from a variable is shown as it was
// written, so Old and New can be equal. A value that is missing is "", and a section is {} or off.
type Change struct {
	Key string `json:"key"` // such as routes[/shop/*].timeout_ms
	Old string `json:"old"`
	New string `json:"new"`

	Of Key `json:"-"` // the properties of Key
}

// identified is implemented by list elements that [Diff] recognizes at another index. It uses the long name if several
// elements share the short one. Other elements are recognized by their key "name".
type identified interface {
	Identity(source *Document) (short, long string)
}

// Diff returns the changes between two pointers to decoded structs of one type, in the order of their keys. For a
// section that was added or removed, it lists the values that are not defaults.
func Diff(before, after any, beforeSource, afterSource *Document) []Change {
	d := differ{before: beforeSource, after: afterSource, changes: []Change{}}
	d.compare("", Key{}, Field{Value: reflect.ValueOf(before)}, Field{Value: reflect.ValueOf(after)})
	return d.changes
}

type differ struct {
	before, after *Document
	changes       []Change
}

// compare adds the changes at and below a path. A missing value is the zero [reflect.Value] or a nil pointer.
func (d *differ) compare(path string, key Key, before, after Field) {
	a, oldWord := d.before.valueOrOff(before)
	b, newWord := d.after.valueOrOff(after)
	if v := cmp.Or(a, b); !v.IsValid() || (oldWord != newWord && v.Kind() != reflect.Struct && v.Len() == 0) {
		if oldWord != newWord {
			d.changes = append(d.changes, Change{path, oldWord, newWord, key})
		}
		return
	}
	typ := cmp.Or(a, b).Type()
	if !hasKeys(typ) {
		old, oldShown := d.before.format(key, a)
		current, currentShown := d.after.format(key, b)
		if old != current {
			d.changes = append(d.changes, Change{path, oldShown, currentShown, key})
		}
		return
	}
	isAdded := !a.IsValid()
	isRemoved := !b.IsValid()
	first := len(d.changes)
	if isAdded || isRemoved {
		d.changes = append(d.changes, Change{path, "{}", "{}", key})
		defaults := newValue(typ).Elem()
		a, b = cmp.Or(a, defaults), cmp.Or(b, defaults)
		key.path = "?"
		if isAdded { // the defaults are in no file, so nothing in them is off
			before.Key = key
		} else {
			after.Key = key
		}
	}
	mayDiffer := func(k *Key) bool { // the value of a section does not show whether it is off
		return path == "" || d.before.offKeys[k.Name] || d.after.offKeys[k.Name] ||
			!reflect.DeepEqual(a.FieldByIndex(k.at).Interface(), b.FieldByIndex(k.at).Interface())
	}
	isShared := map[string]bool{}
	old := map[string]Field{}
	current := map[string]Field{}
	d.before.findSharedNames(a, isShared)
	d.after.findSharedNames(b, isShared)
	d.before.eachChild(path, Field{before.Key, a}, isShared, mayDiffer, func(at string, f Field) { old[at] = f })
	d.after.eachChild(path, Field{after.Key, b}, isShared, mayDiffer, func(at string, f Field) { current[at] = f })
	all := maps.Clone(old)
	maps.Copy(all, current)
	for _, at := range slices.Sorted(maps.Keys(all)) {
		d.compare(at, all[at].Key, old[at], current[at])
	}
	for i := first; i < len(d.changes); i++ { // the defaults only stood in for the missing section
		if isAdded {
			d.changes[i].Old = oldWord
			oldWord = ""
		} else if isRemoved {
			d.changes[i].New = newWord
			newWord = ""
		}
	}
}

// valueOrOff returns the value of a field, or a missing value and the word off.
func (d *Document) valueOrOff(f Field) (v reflect.Value, word string) {
	if d.IsOff(f.path) {
		return reflect.Value{}, "off"
	}
	return reflect.Indirect(f.Value), ""
}

// hasKeys reports whether a type is a section, or a list of sections.
func hasKeys(t reflect.Type) bool {
	if t.Kind() == reflect.Slice || t.Kind() == reflect.Pointer {
		return hasKeys(t.Elem())
	}
	return t.Kind() == reflect.Map || (t.Kind() == reflect.Struct && t != reflect.TypeFor[Deferred]())
}

// eachChild calls do with the values in a section or list, and their paths. want selects the fields of a struct.
func (d *Document) eachChild(at string, f Field, shared map[string]bool, want func(*Key) bool, do func(string, Field)) {
	switch v := f.Value; v.Kind() {
	case reflect.Struct:
		f.eachField(v, want, func(field Field) { do(join(at, field.Name), field) })
	case reflect.Map:
		for name, element := range v.Seq2() {
			do(join(at, name.String()), Field{f.entry(name.String()), element})
		}
	default:
		for i := range v.Len() {
			name, long := d.identity(v, i)
			if shared[name] {
				name = long
			}
			do(at+"["+name+"]", f.index(i))
		}
	}
}

// findSharedNames marks the short names that several elements have, if v is a list.
func (d *Document) findSharedNames(v reflect.Value, isShared map[string]bool) {
	seen := map[string]bool{}
	for i := 0; v.Kind() == reflect.Slice && i < v.Len(); i++ {
		short, _ := d.identity(v, i)
		isShared[short], seen[short] = isShared[short] || seen[short], true
	}
}

func (d *Document) identity(list reflect.Value, i int) (short, long string) {
	if element, ok := list.Index(i).Addr().Interface().(identified); ok {
		return element.Identity(d)
	}
	short = fmt.Sprint(i)
	if name := (Key{}).field(list.Index(i), "name").Value; name.IsValid() {
		short = cmp.Or(d.AsWritten(name.String()), short)
	}
	return short, fmt.Sprint(short, " #", i)
}

// format returns a value without keys as a text for comparisons, and as a text that may be shown.
func (d *Document) format(key Key, v reflect.Value) (exact, shown string) {
	switch v.Kind() {
	case reflect.Invalid:
		return "", ""
	case reflect.String:
		if isSecret(v.Type()) {
			return v.String(), fmt.Sprint(v)
		}
		return v.String(), d.AsWritten(v.String())
	case reflect.Struct:
		var value any // without comments and aliases
		if deferred, _ := reflect.TypeAssert[Deferred](v); deferred.node != nil {
			_ = deferred.node.Decode(&value) // the decoder has visited it
		}
		text, _ := yaml.Marshal(value)
		return string(text), secret.Mask
	case reflect.Slice:
		exacts := make([]string, v.Len())
		texts := make([]string, v.Len())
		for i := range v.Len() {
			exacts[i], texts[i] = d.format(key, v.Index(i))
		}
		return fmt.Sprintf("%q", exacts), strings.Join(texts, ", ")
	default:
		text := fmt.Sprint(cmp.Or[any](key.number(v), ""))
		return text, text
	}
}
