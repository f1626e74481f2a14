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

	// Unlike New, build accepts ties. The paths of one route may be equally specific.
	router, _, _ := build(routes)
	return &PerPath[T]{values: values, paths: router}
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
	return p.values[p.paths.find(nil, path, "GET").index()]
}
