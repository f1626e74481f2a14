// Package reqvalue defines request values: the parts of a request that the configuration can name, such as ip and
// header:X-Tenant. A [Name] on its own is a key, as in key_by and hash_by. In a [Template], it is written in braces.
//
// There are no conditions and no functions; use middleware for those. This package only parses names and escapes
// values. Package pipeline implements the [Source] that reads them from a request.
//
// Its tests with requests are in tests/node/routing.
package reqvalue

import (
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// The kinds of values. The last four need a field.
const (
	IP     = "ip"
	User   = "user"
	Scheme = "scheme"
	Host   = "host"
	URI    = "uri"
	Header = "header"
	Claim  = "claim"
	Query  = "query"
	Cookie = "cookie"
)

// JSON is the kind of a field in the body. Only [ParseKey] accepts it, because only limits wait for the body.
const JSON = "json"

// Allowed lists all names, for error messages.
const Allowed = "ip, user, scheme, host, uri, header:NAME, claim:NAME, query:NAME, cookie:NAME"

// maxFieldLength limits the name of a claim or a query parameter, in bytes.
const maxFieldLength = 128

// Name names a value of a request. The zero Name has no value in any request.
type Name struct {
	Kind  string
	Field string // the name of the header, claim, query parameter or cookie, or the path of a JSON field
}

// ParseName parses a name such as "user" or "cookie:session".
func ParseName(text string) (name Name, ok bool) {
	kind, field, hasField := strings.Cut(text, ":")
	switch kind {
	case IP, User, Scheme, Host, URI:
		ok = !hasField
	case Header, Cookie:
		ok = httptoken.IsValid(field)
	case Claim, Query:
		ok = field != "" && len(field) <= maxFieldLength
	}

	if !ok {
		return Name{}, false
	}
	return Name{Kind: kind, Field: field}, true
}

// ParseKey parses an element of key_by, which is a name or json:PATH. It does not check the path.
func ParseKey(text string) (name Name, ok bool) {
	if path, isJSON := strings.CutPrefix(text, JSON+":"); isJSON {
		return Name{Kind: JSON, Field: path}, true
	}
	return ParseName(text)
}

// String returns the name as it is written in the configuration.
func (n Name) String() string { return strings.TrimSuffix(n.Kind+":"+n.Field, ":") }

// IsInURL reports whether the value is part of the request's URL, so that all requests for one URL have the same value.
func (n Name) IsInURL() bool {
	return n.Kind == Scheme || n.Kind == Host || n.Kind == URI || n.Kind == Query
}

// Source has the values of one request.
type Source interface {
	// Value returns a value without any escaping, or "" if it is missing.
	Value(Name) string
}

// Values is a copy of some values, for work that can outlive its request.
type Values map[Name]string

// Capture copies the named values. Without names it allocates nothing.
func Capture(from Source, names []Name) Values {
	if len(names) == 0 {
		return nil
	}

	values := make(Values, len(names))
	for _, name := range names {
		values[name] = from.Value(name)
	}
	return values
}

// Value implements [Source].
func (v Values) Value(name Name) string { return v[name] }
