package strictyaml

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// Ignored returns an error for each key that is written in the value at a path, but has no effect. The struct tag
// "needs" names what a key depends on in its section, as in `needs:"attempts"`, `needs:"balance: hash"` or
// `needs:"url or addrs"`. A key that is off or empty needs nothing. Neither does an inherited one, or one
// in a section with the property "defaults".
func (d *Document) Ignored(path string, value reflect.Value) error {
	var errs []error
	switch value = reflect.Indirect(value); value.Kind() {
	case reflect.Slice:
		for i := range value.Len() {
			at := fmt.Sprintf("%s[%d]", path, i)
			if !d.IsSet(at) { // a single value
				at = path
			}
			errs = append(errs, d.Ignored(at, value.Index(i)))
		}
	case reflect.Struct:
		fields := Key{}.Fields(value)
		isMet := func(need string) bool {
			name, want, hasValue := strings.Cut(need, ": ")
			other := fields[slices.IndexFunc(fields, func(f Field) bool { return f.Name == name })].Value
			// One file can serve several environments, so a variable can switch a key off without an error.
			return d.Position(join(path, name)).HasVariable || isOn(other) && (!hasValue || other.String() == want)
		}
		for _, f := range fields {
			switch at, needs := join(path, f.Name), f.Tag.Get("needs"); {
			case !d.IsSet(at) || !isOn(f.Value) || f.Is("defaults"):
			case needs != "" && !slices.ContainsFunc(strings.Split(needs, " or "), isMet):
				errs = append(errs, check.Errorf(at, "has no effect without %s; write that, or delete this key", needs))
			default:
				errs = append(errs, d.Ignored(at, f.Value))
			}
		}
	}
	return errors.Join(errs...)
}

func isOn(v reflect.Value) bool { return !v.IsZero() && (v.Kind() != reflect.Slice || v.Len() > 0) }
