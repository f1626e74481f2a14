package strictyaml

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// Key is a key in a file, with the properties that its struct field lists in the tag "is". The elements of a list or
// map have the properties of its field. This package knows these properties:
//
//	off          The text or section can be off. Helm and other tools for YAML 1.1 replace that word by false.
//	single       The list usually has one element, which then has no index in paths and is shown without the list.
//	restriction  An empty value allows everything, so it is an error if it is empty only because of variables.
//	pattern      The text means something else if a part is missing, so ${NAME} in it must not be empty.
//	prose        The text is for people to read, so it can contain typographic quotes and no-break spaces.
//	commas       The elements of the list can contain commas, so the value of a variable is one element.
//	unlimited    The number can be unlimited, see [check.Unlimited]. It cannot be 0.
//	zero         The number can be 0 although it can be unlimited. That 0 allows nothing, so it must be written out.
//	automatic    The number cannot be written as 0, because 0 means that the key is omitted.
//	amount       The number is how much a limit allows, such as rps. It cannot be 0; the whole section can be off.
//	file         The text names a file or a directory, see [Options.Dir].
//
// The tag "required" names the keys that a section must have. Such a section cannot be written as just true, and the
// error for that quotes the tag. The tag "zero" says what to write instead of a forbidden 0, if the usual advice does
// not fit.
type Key struct {
	Name, Parent string // such as X-Tenant and set, for request_headers.set.X-Tenant
	Tag          reflect.StructTag

	path  string   // the path in the file
	at    []int    // the index of the struct field; set only by [keysOf]
	is    []string // the properties in Tag
	outer []string // the properties of all sections around the key
}

// Is reports whether the key has a property.
func (k Key) Is(property string) bool { return slices.Contains(k.is, property) }

// IsIn reports whether the key or a section around it has a property.
func (k Key) IsIn(property string) bool { return k.Is(property) || slices.Contains(k.outer, property) }

// forbidsZero reports whether a file must not write 0 for the key. A decoded 0 then means that the key was omitted.
func (k Key) forbidsZero() bool {
	return (k.Is("unlimited") && !k.Is("zero")) || k.Is("amount") || k.Is("automatic")
}

// adviceForZero says what to write instead of 0, for a key that [Key.forbidsZero].
func (k Key) adviceForZero() string {
	switch {
	case k.Tag.Get("zero") != "":
		return k.Tag.Get("zero")
	case k.Is("unlimited"):
		return "for no limit, write unlimited"
	case k.Is("amount"):
		return "for no limit, write off instead of the section"
	case k.Is("automatic"):
		return "for the default, omit it"
	}
	return ""
}

// displayValue returns a number or boolean as it would be written in a file, for [Document.Show] and [Diff]. That is
// "unlimited" for the number that stands for that word, and nil for a 0 that means that the key is omitted.
func (k Key) displayValue(v reflect.Value) any {
	switch {
	case v.IsZero() && k.forbidsZero():
		return nil
	case k.Is("unlimited") && v.Int() == int64(check.Unlimited(k.Name)):
		return "unlimited"
	}
	return v.Interface()
}

// entry returns the key of the named entry in the map at k. It has the properties of k.
func (k Key) entry(name string) Key {
	return Key{
		Name:   name,
		Parent: k.Name,
		Tag:    k.Tag,
		path:   join(k.path, name),
		is:     k.is,
		outer:  k.outer,
	}
}

// element returns the path of element i of the list at path, such as routes[2]. If k has the property "single" and the
// list has one element, the path has no index.
func (k Key) element(path string, i, length int) string {
	if k.Is("single") {
		return check.Element(path, i, length)
	}
	return fmt.Sprintf("%s[%d]", path, i)
}

// keysByType caches the results of keysOf.
var keysByType sync.Map //nolint:gochecknoglobals // types do not change

// keysOf returns the keys of a struct type and of its inline fields. The keys describe only the type, so their
// path, Parent and outer are not set.
func keysOf(t reflect.Type) (keys []*Key) {
	if known, ok := keysByType.Load(t); ok {
		return known.([]*Key)
	}

	for field := range t.Fields() {
		name, options, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		switch {
		case options == "inline":
			for _, key := range keysOf(field.Type) {
				at := slices.Concat(field.Index, key.at)
				keys = append(keys, &Key{Name: key.Name, Tag: key.Tag, at: at, is: key.is})
			}
		case name != "" && name != "-":
			properties := strings.Fields(field.Tag.Get("is"))
			keys = append(keys, &Key{Name: name, Tag: field.Tag, at: field.Index, is: properties})
		}
	}

	keysByType.Store(t, keys)
	return keys
}

// Fields returns the keys and values of the struct at k, including embedded fields. The zero Key is the top level.
func (k Key) Fields(v reflect.Value) (fields []Field) {
	k.eachField(v, nil, func(f Field) { fields = append(fields, f) })
	return fields
}

// field returns the field with a name, or the zero Field.
func (k Key) field(v reflect.Value, name string) (found Field) {
	k.eachField(v, func(k *Key) bool { return k.Name == name }, func(f Field) { found = f })
	return found
}

// eachField calls do with each of the [Key.Fields] of v for which want returns true, or with all if want is nil. want
// runs before a field's path is built. That saves work, because a route has many keys, and most are not in use.
func (k Key) eachField(v reflect.Value, want func(*Key) bool, do func(Field)) {
	outer := slices.Concat(k.outer, k.is)
	for _, key := range keysOf(v.Type()) {
		if want != nil && !want(key) {
			continue
		}

		child := Key{
			Name:   key.Name,
			Parent: k.Name,
			Tag:    key.Tag,
			path:   join(k.path, key.Name),
			is:     key.is,
			outer:  outer,
		}
		do(Field{Key: child, Value: v.FieldByIndex(key.at)})
	}
}

// Field is a key and its value.
type Field struct {
	Key
	Value reflect.Value
}

// index returns an element of a list.
func (f Field) index(i int) Field {
	f.path = f.element(f.path, i, f.Value.Len())
	f.Value = f.Value.Index(i)
	return f
}

// ValuesIn returns the values of the keys that have a property, by their paths. It omits zero fields. Secrets are
// included, and not masked.
func ValuesIn(section any, property string) map[string]string {
	values := map[string]string{}
	d := new(Document)

	var visit func(path string, f Field)
	visit = func(path string, f Field) {
		v := reflect.Indirect(f.Value)
		if v.IsValid() && hasKeys(v.Type()) {
			isShared := map[string]bool{}
			d.findSharedNames(v, isShared)
			isInUse := func(k *Key) bool { return !v.FieldByIndex(k.at).IsZero() }
			d.eachChild(path, Field{f.Key, v}, isShared, isInUse, visit)
		} else if f.IsIn(property) {
			values[path], _ = d.format(f.Key, v)
		}
	}

	visit("", Field{Value: reflect.ValueOf(section)})
	return values
}
