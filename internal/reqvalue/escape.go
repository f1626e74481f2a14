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

// Place is where a template is used. It decides how values are escaped, so that none can break out of its context.
type Place uint8

// The places. [InHeader] and [InBody] return the others.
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

// escape escapes the value for a part of a template. The place decides how, and so does the text before the value.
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

// CheckURL returns an error if a value lets clients choose the site to which a URL leads.
func CheckURL(text string) error {
	for _, name := range Compile(beforePath.FindString(text), InURL).Names() {
		if !name.isURLSyntax() {
			return fmt.Errorf("must have only {scheme} and {host} before the path, got {%s}", name)
		}
	}
	return nil
}
