package strictyaml

import (
	"errors"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// Ignored returns an error for each key that is written in the file, but has no effect because a key that it needs is
// missing. decoded is the struct that the file was decoded into.
//
// The struct tag "needs" names the keys in the same section that a key depends on, as in `needs:"attempts"`,
// `needs:"balance: hash"` or `needs:"url or addrs"`. A key is not checked if its value is zero or empty, unless it has
// the property "on" (it is on by default, so false is meant to have an effect). Inherited keys are not checked either,
// nor are keys in a section with the property "defaults".
func (d *Document) Ignored(decoded any) error {
	return d.ignored(Field{Value: reflect.ValueOf(decoded)})
}

func (d *Document) ignored(section Field) error {
	var errs []error
	value := reflect.Indirect(section.Value)
	switch value.Kind() {
	case reflect.Slice:
		for i := range value.Len() {
			errs = append(errs, d.ignored(section.index(i)))
		}
	case reflect.Struct:
		isMet := func(need string) bool {
			name, want, hasValue := strings.Cut(need, ": ")
			other := section.field(value, name)
			// If the needed key comes from a variable, accept any value. One file can serve several environments, and
			// some of them may leave the variable empty on purpose.
			if d.Position(other.path).HasVariable {
				return true
			}
			return isOn(other.Value) && (!hasValue || other.Value.String() == want)
		}
		isInUse := func(k *Key) bool { return isOn(value.FieldByIndex(k.at)) || k.Is("on") }

		section.eachField(value, isInUse, func(f Field) {
			needs := f.Tag.Get("needs")
			switch {
			case !d.IsSet(f.path) || f.Is("defaults"):
				// The key needs nothing.
			case needs != "" && !slices.ContainsFunc(strings.Split(needs, " or "), isMet):
				errs = append(errs,
					check.Errorf(f.path, "has no effect without %s; write that, or delete this key", needs))
			default:
				errs = append(errs, d.ignored(f))
			}
		})
	}
	return errors.Join(errs...)
}

// isOn reports whether a value is neither zero nor an empty list.
func isOn(v reflect.Value) bool { return !v.IsZero() && (v.Kind() != reflect.Slice || v.Len() > 0) }
