package reqvalue

import (
	"encoding/json"
	"fmt"
	"html"
	"mime"
	"net/url"
	"regexp"
	"strings"
)

// Place is where the result of a template is used, such as a URL, a header or a JSON body. It decides how request
// values are escaped, so that a client cannot inject syntax there.
type Place uint8

// These are the places. Other packages get the unexported ones from [InHeader] and [InBody].
const (
	InURLPart Place = iota // a path segment or a query parameter; this escaping is safe everywhere
	InURL                  // a whole URL
	inHeader
	inCookie
	inText
	inJSON
	inMarkup // HTML or XML
)

// InHeader returns the place for the value of a header.
func InHeader(name string) Place {
	switch strings.ToLower(name) {
	case "location", "content-location":
		return InURL
	case "cookie", "set-cookie":
		return inCookie
	}
	return inHeader
}

// InBody returns the place for a body with this Content-Type.
func InBody(contentType string) Place {
	mediaType, _, err := mime.ParseMediaType(contentType)
	switch {
	case err != nil:
		return InURLPart
	case mediaType == "text/plain":
		return inText
	case strings.HasSuffix(mediaType, "json"):
		return inJSON
	case strings.HasSuffix(mediaType, "xml"), mediaType == "text/html":
		return inMarkup
	}
	return InURLPart
}

// escape escapes a request value for insertion at p. The escaping depends on the place, and on the template's text
// before the value, for example on whether the value is inside quotes or in a query.
func (place Place) escape(p part, value string) string {
	switch {
	case place == inText:
		return value
	case place == inMarkup:
		return html.EscapeString(value)
	case place == inJSON:
		text, _ := json.Marshal(value) // cannot fail for a string
		if p.isQuoted {
			text = text[1 : len(text)-1]
		}
		return string(text)
	case place == inCookie:
		return percentEncode(value, ` ",;\`)
	case place == InURLPart, strings.Contains(p.before, "?"), place == InURL && !p.name.isURLSyntax():
		return strings.ReplaceAll(url.QueryEscape(value), "+", "%20")
	case p.isQuoted:
		return strings.ReplaceAll(strings.ReplaceAll(percentEncode(value, ""), `\`, `\\`), `"`, `\"`)
	case strings.Contains(p.before, "="): // a parameter, as in "attachment; filename={query:name}"
		return percentEncode(value, ` ",;\`)
	case strings.TrimSpace(value) != value: // the receiver would read " root" as "root"
		return percentEncode(value, " ")
	}
	return percentEncode(value, "")
}

// isURLSyntax reports whether the value already has the syntax of a URL part, and so must not be escaped in a URL.
func (n Name) isURLSyntax() bool { return n.Kind == Scheme || n.Kind == Host || n.Kind == URI }

// percentEncode encodes control characters and the delimiters.
func percentEncode(value, delimiters string) string {
	out := make([]byte, 0, len(value))
	for _, c := range []byte(value) {
		if c < ' ' || c == 0x7f || strings.IndexByte(delimiters, c) >= 0 {
			out = fmt.Appendf(out, "%%%02X", c)
		} else {
			out = append(out, c)
		}
	}
	return string(out)
}

// beforePath matches the scheme and the host of a URL, or what a client could take for them.
var beforePath = regexp.MustCompile(`^([^/?#]*//)?[^/?#]*`)

// CheckURL returns an error if a URL template has a request value other than {scheme}, {host} or {uri} before its path.
// Clients could use such a value to choose the site to which the URL leads.
func CheckURL(text string) error {
	for _, name := range Compile(beforePath.FindString(text), InURL).Names() {
		if !name.isURLSyntax() {
			return fmt.Errorf("must have only {scheme} and {host} before the path, got {%s}", name)
		}
	}
	return nil
}
