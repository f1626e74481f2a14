package jsonfield

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// Reader reads a fixed set of fields. It is safe for concurrent use.
type Reader struct {
	root field
	// parameters are the names under which frameworks that merge the query with the body would find the fields.
	parameters []string
}

// field is a member of an object to which a path leads. Either it has children, or the path ends at it.
type field struct {
	path      string
	name      string
	looseName string // see [appendLooseName]
	isBoolean bool
	children  []*field
}

// NewReader returns a Reader for the fields of some conditions, and for further paths. All must be valid. It returns
// nil if there are none. The error names paths that no body can have together.
//
// If the conditions compare a field only with true and false, it must be a boolean. Otherwise, a client could write 1
// or "yes", which many applications take for true.
func NewReader(conditions []Condition, paths ...string) (*Reader, error) {
	accepted := map[string][]string{}
	for _, path := range paths {
		accepted[path] = nil
	}
	for _, condition := range conditions {
		for path, values := range condition {
			accepted[path] = append(accepted[path], values...)
		}
	}

	if len(accepted) == 0 {
		return nil, nil
	}
	if len(accepted) > MaxPaths {
		return nil, fmt.Errorf("must use at most %d different JSON fields, got %d", MaxPaths, len(accepted))
	}

	r := &Reader{}
	isText := func(value string) bool { return value != "" && value != "*" && !isBoolean(value) }
	for _, path := range slices.Sorted(maps.Keys(accepted)) { // a path comes before those that continue it
		end, err := r.root.add(path)
		if err != nil {
			return nil, err
		}
		end.isBoolean = slices.ContainsFunc(accepted[path], isBoolean) && !slices.ContainsFunc(accepted[path], isText)

		first, _, isNested := strings.Cut(path, ".")
		r.parameters = append(r.parameters, path)
		if isNested {
			r.parameters = append(r.parameters, first) // as in params[name]=search
		}
	}
	return r, nil
}

// add adds the fields along a path to the root f, and returns the last one.
func (f *field) add(path string) (*field, error) {
	for name := range strings.SplitSeq(path, ".") {
		loose, _ := appendLooseName(nil, []byte(name))

		i := f.indexOf(loose)
		switch {
		case i < 0:
			i = len(f.children)
			childPath := strings.TrimPrefix(f.path+"."+name, ".")
			f.children = append(f.children, &field{path: childPath, name: name, looseName: string(loose)})
		case f.children[i].name != name:
			return nil, fmt.Errorf("must spell a JSON field in one way, got %s and %s", f.children[i].path, path)
		case len(f.children[i].children) == 0:
			return nil, fmt.Errorf("must not use a JSON field both as a value and as an object, got %s and %s",
				f.children[i].path, path)
		}
		f = f.children[i]
	}
	return f, nil
}

// indexOf returns the index of the child with a loose name, or -1.
func (f *field) indexOf(looseName []byte) int {
	return slices.IndexFunc(f.children, func(child *field) bool { return child.looseName == string(looseName) })
}

// CheckQuery returns an error if an upstream may find one of the fields in the query. Rails, Laravel and others merge
// the query with the body, and do not agree on which of the two wins.
func (r *Reader) CheckQuery(query string) error {
	if query == "" {
		return nil
	}

	for _, name := range r.parameters {
		if reqvalue.HasParameter(query, name) {
			return fmt.Errorf("the query has the parameter %s, which must only be in the body", name)
		}
	}
	return nil
}

// Value is the value of one field.
type Value struct {
	Path   string
	Text   string // without quotes and escapes; a number or a boolean as it is written
	Folded string // see [Fold]
}

// Values are the fields that a body has.
type Values []Value

// Get returns the value of a path. Its Text is "" if the field is missing, null or empty.
func (v Values) Get(path string) Value {
	for _, value := range v {
		if value.Path == path {
			return value
		}
	}
	return Value{}
}
