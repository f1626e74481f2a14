package strictyaml

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Change is a value that differs between two files. Secrets are shown as ***, and variables as they were written, so
// Old and New can look equal although the values differ. A missing value is "", and a section is "{}" or "off".
type Change struct {
	Key string `json:"key"` // such as routes[/shop/*].timeout_ms
	Old string `json:"old"`
	New string `json:"new"`

	Of Key `json:"-"` // the properties of Key
}

// identified is implemented by list elements that [Diff] can recognize when they move to another index. Diff uses the
// long name if several elements share the short one. Other elements are recognized by their "name" key.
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
	either := cmp.Or(a, b)

	// If neither side has a value, or one is off and the other an empty list or map, there are no contents to compare.
	// The only possible change is that the key was switched off or on.
	isSwitched := oldWord != newWord
	if !either.IsValid() || (isSwitched && either.Kind() != reflect.Struct && either.Len() == 0) {
		if isSwitched {
			d.changes = append(d.changes, Change{Key: path, Old: oldWord, New: newWord, Of: key})
		}
		return
	}

	// A value without keys is compared as text.
	typ := either.Type()
	if !hasKeys(typ) {
		old, oldShown := d.before.format(key, a)
		current, currentShown := d.after.format(key, b)
		if old != current {
			d.changes = append(d.changes, Change{Key: path, Old: oldShown, New: currentShown, Of: key})
		}
		return
	}

	// A section that exists on only one side is compared with its defaults.
	isAdded := !a.IsValid()
	isRemoved := !b.IsValid()
	firstChange := len(d.changes)
	if isAdded || isRemoved {
		d.changes = append(d.changes, Change{Key: path, Old: "{}", New: "{}", Of: key})
		defaults := newValue(typ).Elem()
		a = cmp.Or(a, defaults)
		b = cmp.Or(b, defaults)

		// valueOrOff looks up each field's path in the file to see whether it is off. That does not apply to the
		// defaults, so give them a path that no file has.
		key.path = "?"
		if isAdded {
			before.Key = key
		} else {
			after.Key = key
		}
	}

	// To save time, skip struct fields that are equal on both sides. A field that is off in either file must be visited
	// anyway, because a section that is off has the same Go value as one that is omitted.
	mayDiffer := func(k *Key) bool {
		return path == "" || d.before.offKeys[k.Name] || d.after.offKeys[k.Name] ||
			!reflect.DeepEqual(a.FieldByIndex(k.at).Interface(), b.FieldByIndex(k.at).Interface())
	}

	isShared := map[string]bool{}
	d.before.findSharedNames(a, isShared)
	d.after.findSharedNames(b, isShared)

	old := map[string]Field{}
	current := map[string]Field{}
	d.before.eachChild(path, Field{before.Key, a}, isShared, mayDiffer, func(at string, f Field) { old[at] = f })
	d.after.eachChild(path, Field{after.Key, b}, isShared, mayDiffer, func(at string, f Field) { current[at] = f })

	all := maps.Clone(old)
	maps.Copy(all, current)
	for _, at := range slices.Sorted(maps.Keys(all)) {
		d.compare(at, all[at].Key, old[at], current[at])
	}

	// The defaults only stood in for the missing side, so remove them from the changes that were just added. The first
	// of these changes is for the section itself, and shows "off" if the section was off. The rest show "".
	for i := firstChange; i < len(d.changes); i++ {
		if isAdded {
			d.changes[i].Old = oldWord
			oldWord = ""
		} else if isRemoved {
			d.changes[i].New = newWord
			newWord = ""
		}
	}
}

// valueOrOff returns the value of a field and "". If the field is off, it returns the zero [reflect.Value] and "off".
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

// eachChild calls do with the path and the value of each child of f, which is a section, map or list whose path is at.
// If want is not nil, only the struct fields that it selects are visited. A list element is named in its path by its
// short name (see [identified]), or by its long name if the short one is in shared.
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

// findSharedNames marks in isShared the short names that several elements of v have. It does nothing unless v is a
// list.
func (d *Document) findSharedNames(v reflect.Value, isShared map[string]bool) {
	if v.Kind() != reflect.Slice {
		return
	}

	seen := map[string]bool{}
	for i := range v.Len() {
		short, _ := d.identity(v, i)
		isShared[short] = isShared[short] || seen[short]
		seen[short] = true
	}
}

// identity returns the names of a list element. See [identified]. An element without a name is named by its index.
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

// format returns two texts for a scalar, a list of scalars or a [Deferred]. exact is for comparisons, and can contain
// secrets. shown is for display, with secrets masked and variables unexpanded.
func (d *Document) format(key Key, v reflect.Value) (exact, shown string) {
	switch v.Kind() {
	case reflect.Invalid:
		return "", ""
	case reflect.String:
		if isSecret(v.Type()) {
			return v.String(), fmt.Sprint(v)
		}
		isLiteral := d.written[v.String()] == "" && v.String() != "*"
		if key.Is("pattern") && secret.IsName(key.Name) && isLiteral {
			return v.String(), secret.Mask // a condition such as {token: abc}
		}
		return v.String(), d.AsWritten(v.String())
	case reflect.Struct:
		deferred, _ := reflect.TypeAssert[Deferred](v)
		return deferred.Canonical(), secret.Mask
	case reflect.Slice:
		exacts := make([]string, v.Len())
		texts := make([]string, v.Len())
		for i := range v.Len() {
			exacts[i], texts[i] = d.format(key, v.Index(i))
		}
		return fmt.Sprintf("%q", exacts), strings.Join(texts, ", ")
	default:
		text := fmt.Sprint(cmp.Or[any](key.displayValue(v), ""))
		return text, text
	}
}
