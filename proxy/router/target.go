package router

import (
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// Target is a parsed rewrite setting. It changes the path of a request, its query, or both.
//
// The part of the template before "?" is the new path, see [NewRewrite]. Each parameter after "?" removes the client's
// parameters with that name, and may set a value in their place. For the route /users/:id and the request
// /users/7?debug=1&id=9, the results are:
//
//	/people/:id    /people/7?debug=1&id=9         a new path
//	/user?id=:id   /user?id=7&debug=1             a value from the path
//	?debug=0       /users/7?debug=0&id=9          a fixed value
//	?by={user}     /users/7?by=ann&debug=1&id=9   a request value, see package reqvalue
//	?debug=        /users/7?id=9                  no value, so the parameter is only removed
//
// An upstream may trust these parameters, so a client must not be able to supply its own. Target therefore removes
// every spelling that a server may read as the name, such as ID, _id and id[x] for id. It also escapes the values that
// it takes from the request, so that they cannot add parameters.
//
// A Target is immutable and safe for concurrent use.
type Target struct {
	path       *Rewrite // nil if the template leaves the path unchanged
	parameters []parameter
}

// parameter is one query parameter in the template of a [Target].
type parameter struct {
	// name is the decoded name. The client's parameters with this name are removed.
	name string

	// pair is the text to add to the query, such as "by={user}". It is empty if the parameter is only removed.
	pair reqvalue.Template

	// fromPath extracts the value from the request path, for a parameter such as "id=:id" or "rest=*". In that case
	// pair is only the name and the equals sign. For all other parameters, fromPath is nil.
	fromPath *Rewrite
}

// urlText matches text that a query can contain without further escaping. It also allows the braces of request values.
var urlText = regexp.MustCompile(`^[\w.~!$&'()*+,;=:@/?%\[\]{}-]*$`)

// NewTarget parses the rewrite template of a route whose path pattern is routePath.
// The error is a [check.FieldError] for the key "rewrite".
func NewTarget(routePath, template string) (*Target, error) {
	target := &Target{}
	path, query, hasQuery := strings.Cut(template, "?")

	if path != "" {
		var err error
		target.path, err = NewRewrite(routePath, path)
		if err != nil {
			return nil, err
		}
	}
	if !hasQuery {
		return target, nil
	}

	for pair := range strings.SplitSeq(query, "&") {
		key, value, hasValue := strings.Cut(pair, "=")

		// The name must be fixed text. Only the value can come from the request.
		name, err := url.QueryUnescape(key)
		isValidName := err == nil && key != "" && !strings.Contains(key, "{")
		if !isValidName || !urlText.MatchString(pair) {
			return nil, check.Errorf("rewrite",
				"must have an encoded query such as ?id=:id&set=1&remove=, got %q", template)
		}

		param := parameter{name: name}
		switch {
		case strings.HasPrefix(value, ":"), value == "*":
			// Rewriting the request path to "/:id" or "/*" yields the value, after a leading slash.
			param.fromPath, err = NewRewrite(routePath, "/"+value)
			if err != nil {
				return nil, err
			}
			pair = key + "="
		case hasValue && value == "":
			// "debug=" adds nothing to the query, whereas "debug" adds a parameter without a value.
			pair = ""
		}
		param.pair = reqvalue.Compile(pair, reqvalue.InURLPart)

		target.parameters = append(target.parameters, param)
	}
	return target, nil
}

// InheritParameters merges the query parameters of the rewrite template base into another rewrite template. The result
// has the path of template, then the parameters of base, then the remaining parameters of template. For example,
// "/v2?debug=1" with the base "/v1?tenant=a" becomes "/v2?tenant=a&debug=1".
//
// A template may repeat an inherited parameter, but must not override it. If it has the same name in any other form,
// such as "tenant=b" or "TENANT=a", ok is false.
func InheritParameters(template, base string) (merged string, ok bool) {
	_, baseQuery, hasQuery := strings.Cut(base, "?")
	if !hasQuery {
		return template, true
	}
	inherited := strings.Split(baseQuery, "&")

	path, query, _ := strings.Cut(template, "?")
	own := slices.DeleteFunc(strings.Split(query, "&"), func(pair string) bool {
		return pair == "" || slices.Contains(inherited, pair)
	})
	merged = path + "?" + strings.Join(slices.Concat(inherited, own), "&")

	// Look for conflicts: WithoutParameter counts the template's own parameters that have an inherited name.
	ownQuery := "?" + strings.Join(own, "&")
	for _, pair := range inherited {
		name, _, _ := strings.Cut(pair, "=")
		_, conflicts := reqvalue.WithoutParameter(ownQuery, reqvalue.DecodeEscapes(name))
		if conflicts > 0 {
			return merged, false
		}
	}
	return merged, true
}

// Path returns the new path for a canonical path that matched the route. A nil Target returns the path unchanged.
func (t *Target) Path(path string) string {
	if t == nil || t.path == nil {
		return path
	}
	return t.path.Apply(path)
}

// Query returns the new query for a request whose canonical path matched the route. Both query and the result are
// either empty or begin with "?". A nil Target returns the query unchanged.
//
// If the request lacks a value that a parameter needs, such as {user}, that parameter is left out. The client's
// parameters with its name are still removed.
func (t *Target) Query(path, query string, values reqvalue.Source) string {
	if t == nil || len(t.parameters) == 0 {
		return query
	}

	fromTemplate := ""
	fromClient := query
	for _, param := range t.parameters {
		fromClient, _ = reqvalue.WithoutParameter(fromClient, param.name)

		pair, isComplete := param.pair.Expand(values)
		if param.fromPath != nil {
			// A path can contain "&" and "=" unescaped, so the value must be escaped anew for the query.
			escaped := param.fromPath.Apply(path)[len("/"):]
			value, _ := url.PathUnescape(escaped) // a canonical path has only valid escapes
			pair += url.QueryEscape(value)
		}
		if isComplete {
			fromTemplate = reqvalue.WithPair(fromTemplate, pair)
		}
	}

	// Put the template's parameters first. Some servers ignore all parameters after the first thousand, so a client
	// could otherwise disable the template's parameters by sending many of its own.
	return reqvalue.WithPair(fromTemplate, strings.TrimPrefix(fromClient, "?"))
}
