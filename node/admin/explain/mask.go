package explain

import (
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// minSecretLength keeps a cookie such as lang=en from masking every "en". Shorter values are only masked by name.
const minSecretLength = 8

var (
	parameter = regexp.MustCompile(`([?&])([^?&=#\s]+)=([^&#\s]+)`)
	// secretName matches the end of a name, because author and keyword are ordinary parameters.
	secretName = regexp.MustCompile(
		`(?i)(auth|credential|jwt|key|pass(wd|word)?|secret|session(_?id)?|sig(nature)?|token)$`)
	origin = regexp.MustCompile(`^[\w{}]+://[^/?]*`)
)

// mask hides the credentials of a request and the secrets of its route.
//
// It knows no other secret. Otherwise, a user could test a candidate admin token by putting it into the URL.
type mask struct {
	snapshot     *routes.Snapshot
	secrets      []string          // from the route
	credentials  []string          // from the request; hidden wherever they appear, because rules can copy them
	headers      []string          // names of headers that get a value from request_headers
	placeholders map[string]string // upstreams whose variables are not set, and how they are written
}

func newMask(s *routes.Snapshot, route *routes.Route, r Request) *mask {
	m := &mask{snapshot: s, placeholders: map[string]string{}}
	for _, line := range r.Headers {
		if name, value, _ := strings.Cut(line, ":"); m.isCredential(name) {
			parts := split(value, " \t;=\"") // the token after a scheme, and each cookie
			m.credentials = appendSpellings(m.credentials, parts...)
		}
	}
	for _, match := range parameter.FindAllStringSubmatch(r.URL, -1) {
		if m.isSecretParameter(match[2]) {
			m.credentials = appendSpellings(m.credentials, match[3], reqvalue.DecodeEscapes(match[3]))
		}
	}
	if route != nil {
		m.addRoute(route)
	}
	return m
}

// appendSpellings appends the values that are long enough, as they are and escaped.
func appendSpellings(list []string, values ...string) []string {
	for _, value := range values {
		if len(value) >= minSecretLength {
			list = append(list, value, url.QueryEscape(value), url.PathEscape(value))
		}
	}
	return list
}

func (m *mask) addRoute(route *routes.Route) {
	c := route.Config
	m.addRules(c.RequestHeaders)
	m.addURL(c.URL)
	m.addURL(c.Rewrite)
	for _, u := range c.Upstreams {
		m.addRules(u.RequestHeaders)
		m.addURL(u.URL)
	}
	if c.Redirect != nil {
		m.addURL(c.Redirect.To)
	}
	responseHeaders := []map[string]string{c.ResponseHeaders.Set, c.ResponseHeaders.Add}
	if c.Respond != nil {
		responseHeaders = append(responseHeaders, c.Respond.Headers)
	}
	for _, headers := range responseHeaders {
		for name, value := range headers {
			if header.Same(name, "Location") {
				m.addURL(value)
			}
		}
	}
}

// addRules hides the values of request_headers, as GET /config does, unless they only join request values.
func (m *mask) addRules(rules rewrite.Rules[secret.String]) {
	for _, fields := range []map[string]secret.String{rules.Set, rules.Add} {
		for name, value := range fields {
			literals, _ := reqvalue.Compile(string(value), reqvalue.InHeader(name)).Expand(reqvalue.Values{})
			if strings.Trim(literals, ":/,;-_ ") != "" {
				m.headers = append(m.headers, name)
			}
		}
	}
}

// addURL hides the parts of a configured path and query that come from the environment, or look like a token.
func (m *mask) addURL(text string) {
	written := m.snapshot.Config.Source().AsWritten(text)
	if text == strictyaml.Placeholder(written) {
		m.placeholders[text], text = strings.TrimSuffix(written, "/"), written
	}
	for _, part := range split(origin.ReplaceAllString(text, ""), "/?&=#{}") {
		isFromEnvironment := !strings.Contains(written, part)
		if isFromEnvironment || secret.LooksLikeToken(part) {
			m.secrets = appendSpellings(m.secrets, part)
		}
	}
}

func (m *mask) isCredential(name string) bool {
	return (header.IsCredential(name) && !header.IsOneOf([]byte(name), m.snapshot.IdentityHeaders)) ||
		header.IsOneOf([]byte(name), m.snapshot.Config.APIKeyAuth.Headers)
}

func (m *mask) isSecretParameter(name string) bool {
	name = reqvalue.DecodeEscapes(name)
	return secretName.MatchString(name) || name == m.snapshot.Config.APIKeyAuth.Query
}

// withVariables replaces the placeholder of an upstream with its text in the file, such as ${SHOP_URL}.
func (m *mask) withVariables(text string) string {
	for placeholder, written := range m.placeholders {
		_, host, _ := strings.Cut(placeholder, "://")
		text = strings.NewReplacer(placeholder, written, host, "the host of "+written).Replace(text)
	}
	return text
}

// text returns a URL or another text without secrets.
//
// Whoever asks chooses the credentials, so they must never be compared with a secret. Otherwise, a "credential" made of
// the text before a secret and one more character would show whether that character is right.
func (m *mask) text(text string) string {
	return m.without(m.without(m.withVariables(text), m.secrets), m.credentials)
}

// without masks these values and the secret parameters in a text.
func (m *mask) without(text string, values []string) string {
	// All are found before one is replaced, because they can overlap.
	isHidden := make([]bool, len(text))
	hide := func(start, end int) { copy(isHidden[start:], slices.Repeat([]bool{true}, end-start)) }
	for _, value := range values {
		for rest, found := text, true; found; {
			if _, rest, found = strings.Cut(rest, value); found {
				hide(len(text)-len(rest)-len(value), len(text)-len(rest))
			}
		}
	}
	for _, at := range parameter.FindAllStringSubmatchIndex(text, -1) {
		if m.isSecretParameter(text[at[4]:at[5]]) {
			hide(at[6], at[7])
		}
	}
	var out []byte
	for i := range len(text) {
		if !isHidden[i] {
			out = append(out, text[i])
		} else if i == 0 || !isHidden[i-1] {
			out = append(out, secret.Mask...)
		}
	}
	return string(out)
}

// header returns the value of a header for the upstream without secrets.
func (m *mask) header(name, value string) string {
	if m.isCredential(name) || header.IsOneOf([]byte(name), m.headers) {
		return secret.Mask
	}
	return m.text(value)
}

func split(text, separators string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(separators, r) })
}
