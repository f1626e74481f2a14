package strictyaml

import (
	"errors"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// Ignored returns an error for each key that is written in the decoded struct, but has no effect. The struct tag
// "needs" names what a key depends on in its section, as in `needs:"attempts"`, `needs:"balance: hash"` or
// `needs:"url or addrs"`. A key that is off or empty needs nothing, unless it has the property "on", which means on by
// default. An inherited key needs nothing either, nor does a key in a section with the property "defaults".
func (d *Document) Ignored(decoded any) error {
	return d.ignored(Field{Value: reflect.ValueOf(decoded)})
}

func (d *Document) ignored(section Field) error {
	var errs []error
	switch value := reflect.Indirect(section.Value); value.Kind() {
	case reflect.Slice:
		for i := range value.Len() {
			errs = append(errs, d.ignored(section.index(i)))
		}
	case reflect.Struct:
		isMet := func(need string) bool {
			name, want, hasValue := strings.Cut(need, ": ")
			other := section.field(value, name)
			// One file can serve several environments, so a variable can switch a key off without an error.
			return d.Position(other.path).HasVariable || (isOn(other.Value) && (!hasValue || other.Value.String() == want))
		}
		isInUse := func(k *Key) bool { return isOn(value.FieldByIndex(k.at)) || k.Is("on") }
		section.eachField(value, isInUse, func(f Field) {
			switch needs := f.Tag.Get("needs"); {
			case !d.IsSet(f.path) || f.Is("defaults"):
			case needs != "" && !slices.ContainsFunc(strings.Split(needs, " or "), isMet):
				errs = append(errs, check.Errorf(f.path, "has no effect without %s; write that, or delete this key", needs))
			default:
				errs = append(errs, d.ignored(f))
			}
		})
	}
	return errors.Join(errs...)
}

func isOn(v reflect.Value) bool { return !v.IsZero() && (v.Kind() != reflect.Slice || v.Len() > 0) }
