// Package header has the single table of the header names that mean something to the gateway, and the functions that
// read and copy request headers without damaging them.
//
// # Aliases
//
// Many servers read X_Real_IP as X-Real-IP, PHP also X.Real.IP, and lighttpd any name that differs only in characters
// other than letters and digits. So [ClassOf] and [Same] ignore these differences, and the case.
//
// # Cookies
//
// Iterating over a request header makes fasthttp parse its cookies in place. That drops cookies it considers malformed,
// such as JSON, and needs 80 bytes for each. Use this package's [Fields] and [Add] instead of fasthttp's All and Add.
//
// Most of its tests send requests through a node, in tests/node/routing and tests/node/access.
package header

import (
	"bytes"
	"slices"
	"strings"
)

// Class is a set of properties of a header name.
type Class uint16

// The classes. A name can be in several.
const (
	// HopByHop headers describe one connection, and are not forwarded (RFC 9110 section 7.6.1).
	HopByHop Class = 1 << iota
	// Framing headers say where a message goes and where it ends. Only the HTTP library writes them.
	Framing
	// NotInHTTP2 headers make an HTTP/2 message malformed (RFC 9113 section 8.2.2).
	NotInHTTP2
	// Forwarding headers describe the client and its URL. The gateway writes them itself, see [Forwarded].
	Forwarding
	// ClientAddress headers name the client of a proxy. Only trusted proxies may send them, because applications and
	// their libraries believe them, some even in preference to X-Real-IP.
	ClientAddress
	// URLOverride headers can make a framework see another scheme, host or path. Only trusted proxies may send them.
	// The class has all X-Forwarded-* headers except X-Forwarded-For, because applications trust them too.
	URLOverride
	// MethodOverride headers can make a framework see another method.
	MethodOverride
	// CGIVariable headers are named like CGI variables, such as SCRIPT_NAME. gunicorn takes them as those variables,
	// but only if they are spelled with an underscore.
	CGIVariable
	// Representation headers say how to decode the body. A middleware that inspects the body must see the same values
	// as the upstream, or the two could read the body differently.
	Representation
	// Credential headers are the standard headers for credentials. [IsCredential] recognizes many more.
	Credential
	// Correlation headers identify one request or trace.
	Correlation
	// Freshness headers tell caches how long they may store a response.
	Freshness
)

// Has reports whether c has at least one of the classes in other.
func (c Class) Has(other Class) bool { return c&other != 0 }

// table maps normalized names to their classes. The project's nginx and HAProxy configurations must remove the
// URLOverride headers too. If you change those entries, a test names the configurations that need an update.
var table = map[string]Class{ //nolint:gochecknoglobals // a constant table
	"connection":          HopByHop | NotInHTTP2,
	"keep-alive":          HopByHop | NotInHTTP2,
	"proxy-connection":    HopByHop | NotInHTTP2,
	"upgrade":             HopByHop | NotInHTTP2,
	"te":                  HopByHop,
	"expect":              HopByHop,
	"http2-settings":      HopByHop,
	"proxy-authenticate":  HopByHop,
	"proxy-authorization": HopByHop | Credential,

	"host":              Framing,
	"content-length":    Framing,
	"trailer":           Framing,
	"transfer-encoding": Framing | NotInHTTP2,

	"forwarded":          Forwarding | ClientAddress,
	"x-forwarded-for":    Forwarding | ClientAddress,
	"x-real-ip":          Forwarding | ClientAddress,
	"x-forwarded-host":   Forwarding | URLOverride,
	"x-forwarded-port":   Forwarding | URLOverride,
	"x-forwarded-prefix": Forwarding | URLOverride,
	"x-forwarded-proto":  Forwarding | URLOverride,

	// The client, besides the names that [classBySuffix] recognizes.
	"cf-connecting-ipv6":        ClientAddress,
	"cf-pseudo-ipv4":            ClientAddress,
	"cloudfront-viewer-address": ClientAddress,
	"remote-addr":               ClientAddress,
	"x-appengine-remote-addr":   ClientAddress,
	"x-appengine-user-ip":       ClientAddress,
	"x-azure-socketip":          ClientAddress,
	"x-envoy-external-address":  ClientAddress,
	"x-forwarded":               ClientAddress,
	"x-nf-client-connection-ip": ClientAddress, // Netlify
	"x-originating-ip":          ClientAddress,
	"x-proxyuser-ip":            ClientAddress,
	"x-remote-addr":             ClientAddress,
	"x-remote-ip":               ClientAddress,

	// The scheme.
	"cf-visitor":                 URLOverride, // WordPress plugins
	"cloudfront-forwarded-proto": URLOverride,
	"front-end-https":            URLOverride, // Microsoft's proxies, CodeIgniter
	"x-arr-ssl":                  URLOverride, // IIS
	"x-forwarded-protocol":       URLOverride, // gunicorn
	"x-forwarded-scheme":         URLOverride, // Rack
	"x-forwarded-ssl":            URLOverride, // Rack, Spring
	"x-scheme":                   URLOverride, // Tornado
	"x-url-scheme":               URLOverride, // Echo, Fiber
	// The host.
	"x-forwarded-server":   URLOverride,
	"x-host":               URLOverride,
	"x-http-host-override": URLOverride,
	"x-original-host":      URLOverride, // Azure Application Gateway
	// The path, or its beginning.
	"path-info":             URLOverride | CGIVariable,
	"script-name":           URLOverride | CGIVariable,
	"x-envoy-original-path": URLOverride,
	"x-forwarded-path":      URLOverride,
	"x-forwarded-uri":       URLOverride,
	"x-ingress-path":        URLOverride, // Home Assistant
	"x-invoke-path":         URLOverride, // Next.js
	"x-matched-path":        URLOverride, // Next.js
	"x-original-uri":        URLOverride,
	"x-original-url":        URLOverride, // IIS, Symfony, Laminas
	"x-rewrite-url":         URLOverride, // IIS, Symfony, Yii
	"x-script-name":         URLOverride, // Flask, Radicale

	"x-http-method":          MethodOverride,
	"x-http-method-override": MethodOverride,
	"x-method-override":      MethodOverride,

	"content-encoding": Representation,
	"content-type":     Representation,

	"authorization": Credential,
	"cookie":        Credential,
	"set-cookie":    Credential,
	"x-api-key":     Credential,

	"traceparent":  Correlation,
	"tracestate":   Correlation,
	"x-request-id": Correlation,

	"cache-control":     Freshness,
	"expires":           Freshness,
	"surrogate-control": Freshness,
	"x-accel-expires":   Freshness,
}

// credentialParts occur in names such as X-Auth, Private-Token, X-Remote-User and Ssl-Client-Subject-Dn.
var credentialParts = []string{ //nolint:gochecknoglobals // a constant table
	"auth", "cert", "cookie", "jwt", "key", "passw", "secret", "session", "signature", "ssl-client", "token",
	"-user", "user-id",
}

// knownName is an entry of the table.
type knownName struct {
	name  string
	class Class
}

// maxKnownName is a length in bytes that no name in the table exceeds.
const maxKnownName = 31

// knownNames is the table by the length and the first letter of a name. These two rule out almost all entries, so most
// names need neither be normalized nor hashed.
//
//nolint:gochecknoglobals // a constant table
var knownNames = func() (index [maxKnownName + 1]['z' - 'a' + 1][]knownName) {
	for name, class := range table {
		similar := &index[len(name)][name[0]-'a']
		*similar = append(*similar, knownName{name: name, class: class})
	}
	return index
}()

// ClassOf returns the classes of a header name. It ignores case, and reads any punctuation as a hyphen, so X_Real_IP
// has the classes of X-Real-IP. Most names have none.
func ClassOf[T string | []byte](name T) Class {
	if len(name) == 0 {
		return 0
	}

	first := normalize(name[0])
	if len(name) <= maxKnownName && 'a' <= first && first <= 'z' {
		for _, known := range knownNames[len(name)][first-'a'] {
			if Same(name, known.name) {
				return known.class
			}
		}
	}

	if first == 'x' && hasPrefix(name, "x-forwarded-") {
		return URLOverride
	}
	return classBySuffix(name)
}

// classBySuffix returns the class of a name that ends as CDNs and proxies call their own variant of a header, such as
// True-Client-IP, X-Azure-ClientIP, CF-Connecting-IP, X-Original-Forwarded-For or CDN-Cache-Control (RFC 9213).
func classBySuffix[T string | []byte](name T) Class {
	// Every unknown header of every request gets here, so rule most of them out by their last letter.
	switch normalize(name[len(name)-1]) {
	case 'l':
		if hasSuffix(name, "-cache-control") {
			return Freshness
		}
	case 'p':
		namesClient := hasSuffix(name, "client-ip") ||
			hasSuffix(name, "clientip") ||
			hasSuffix(name, "connecting-ip") ||
			hasSuffix(name, "real-ip")
		if namesClient {
			return ClientAddress
		}
	case 'r':
		if hasSuffix(name, "forwarded-for") {
			return ClientAddress
		}
	}
	return 0
}

func hasPrefix[T string | []byte](name T, prefix string) bool {
	return len(name) >= len(prefix) && Same(name[:len(prefix)], prefix)
}

func hasSuffix[T string | []byte](name T, suffix string) bool {
	return len(name) >= len(suffix) && Same(name[len(name)-len(suffix):], suffix)
}

// IsCredential reports whether a request header probably identifies a user, judging by the parts of its name.
func IsCredential[T string | []byte](name T) bool {
	var stack [64]byte
	normalized := AppendNormalized(stack[:0], name)
	if bytes.HasPrefix(normalized, []byte("sec-")) {
		return false // browsers send Sec-Fetch-User with each click on a link
	}

	return slices.ContainsFunc(credentialParts, func(part string) bool {
		return bytes.Contains(normalized, []byte(part))
	})
}

// MayBeAlias reports whether a name has characters other than letters, digits and hyphens. Some servers read such a
// name as another header, for example X_Real_IP as X-Real-IP.
func MayBeAlias[T string | []byte](name T) bool {
	for i := range len(name) {
		if name[i] != '-' && normalize(name[i]) == '-' {
			return true
		}
	}
	return false
}

// Same reports whether some server may treat two names as the same header. It ignores case, and treats all characters
// other than letters and digits as equal.
func Same[T string | []byte](a T, b string) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range len(a) {
		if normalize(a[i]) != normalize(b[i]) {
			return false
		}
	}
	return true
}

// IsOneOf reports whether a name is the [Same] as one in the list.
func IsOneOf(name []byte, list []string) bool {
	return slices.ContainsFunc(list, func(other string) bool { return Same(name, other) })
}

// MatchesOneOf is like [IsOneOf], but a * at the end of a pattern stands for any text.
func MatchesOneOf(name []byte, patterns []string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		prefix, isPrefix := strings.CutSuffix(pattern, "*")
		return Same(name, prefix) || (isPrefix && hasPrefix(name, prefix))
	})
}

// AppendNormalized appends a name in lower case, with a hyphen for each character that is not a letter or digit.
func AppendNormalized[T string | []byte](b []byte, name T) []byte {
	for i := range len(name) {
		b = append(b, normalize(name[i]))
	}
	return b
}

func normalize(c byte) byte { return normalForms[c] }

// normalForms maps letters to lower case, digits to themselves, and all other bytes to a hyphen.
//
//nolint:gochecknoglobals // a constant table
var normalForms = func() (forms [256]byte) {
	for c := range forms {
		switch {
		case 'a' <= c && c <= 'z', '0' <= c && c <= '9':
			forms[c] = byte(c)
		case 'A' <= c && c <= 'Z':
			forms[c] = byte(c - 'A' + 'a')
		default:
			forms[c] = '-'
		}
	}
	return forms
}()
