package router

// PerPath has one value for each path of a route, such as its [Target].
type PerPath[T any] struct {
	values []T
	paths  *Router // each path is a route
}

// NewPerPath parses a template for each of the valid paths of a route, and returns the first error.
func NewPerPath[T any](paths []string, template string, parse func(string, string) (T, error)) (*PerPath[T], error) {
	var values []T
	for _, path := range paths {
		value, err := parse(path, template)
		if err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return perPath(paths, values), nil
}

// NewPatterns returns a PerPath that tells which of the valid paths of a route a request has matched.
func NewPatterns(paths []string) *PerPath[string] { return perPath(paths, paths) }

func perPath[T any](paths []string, values []T) *PerPath[T] {
	var routes []Match
	for _, path := range paths {
		routes = append(routes, Match{Paths: []string{path}})
	}
	r, _, _ := build(routes) // the paths of one route may be equally specific
	return &PerPath[T]{values, r}
}

// For returns the value of the most specific pattern for a canonical path that matched the route. If p is nil,
// it returns the zero value.
func (p *PerPath[T]) For(path string) (value T) {
	switch {
	case p == nil:
		return value
	case len(p.values) == 1:
		return p.values[0]
	}
	return p.values[p.paths.find(nil, path, "GET")-1]
}
