package router

// PerPath holds one value, such as a [Target], for each path of a route.
type PerPath[T any] struct {
	values []T
	paths  *Router // has one route for each path, with the same index as the path's value
}

// NewPerPath calls parse(path, template) for each path of a route, and stores the results. The paths must be valid.
// It returns the first error from parse.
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

// NewPatterns returns a PerPath whose values are the paths themselves, so that [PerPath.For] tells which path a request
// matched. The paths must be valid.
func NewPatterns(paths []string) *PerPath[string] { return perPath(paths, paths) }

func perPath[T any](paths []string, values []T) *PerPath[T] {
	var routes []Match
	for _, path := range paths {
		routes = append(routes, Match{Paths: []string{path}})
	}

	// Call build, because New would report equally specific paths such as /a* and /*b as an error. That is allowed for
	// the paths of one route.
	router, _, _ := build(routes)
	return &PerPath[T]{values: values, paths: router}
}

// For finds the most specific of the route's patterns that matches a request path, and returns its value. The path must
// be canonical and must have matched the route. If p is nil, For returns the zero value.
func (p *PerPath[T]) For(path string) (value T) {
	switch {
	case p == nil:
		return value
	case len(p.values) == 1:
		return p.values[0]
	}
	// The routes of p.paths have neither hosts nor methods, so any host and method would do for the lookup.
	return p.values[p.paths.find(nil, path, "GET").index()]
}
