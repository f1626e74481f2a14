package proxy

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"unicode"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// rewrite prepares the client's headers for the upstream.
func (u *Upstream) rewrite(ex *Exchange) {
	h := &ex.Request.Header
	f := readForwarded(ex)
	ex.public = publicAddress{host: f.host, path: f.prefix + cmp.Or(ex.PublicPath, ex.Path)}
	ex.destination = destinationOf(h, f.host)
	if removed := u.config.StripPrefix; isBelow(ex.Path, removed) {
		f.prefix += strings.TrimSuffix(removed, "/")
	}
	wantsTrailers := u.cleanRequest(ex)
	h.ResetConnectionClose()
	h.SetProtocol("HTTP/1.1")
	h.SetNoDefaultContentType(true)
	f.set(ex)
	setIfNotEmpty(h, "X-Request-Id", []byte(ex.RequestID))
	for _, id := range ex.Headers {
		if id.Value != "" { // the client's headers with these names were removed
			h.Set(id.Name, id.Value)
		}
	}
	u.headers.request(h)
	if wantsTrailers {
		setIfNotEmpty(h, "Te", []byte("trailers"))
	}
	if ex.Upgrade {
		setUpgrade(h)
	}
}

// setURL sets the path, query and host. It sets the host explicitly, so that fasthttp does not
// parse the URI. Parsing would normalize the path and turn credentials in the URI into an
// Authorization header.
func (u *Upstream) setURL(ex *Exchange, to address) {
	var stack [512]byte
	uri := append(stack[:0], to.base...)
	uri = append(uri, stripPrefix(ex.Path, u.config.StripPrefix)...)
	raw, _, _ := bytes.Cut(ex.Request.Header.RequestURI(), []byte("#"))
	if i := bytes.IndexByte(raw, '?'); i >= 0 {
		uri = append(uri, raw[i:]...)
	}
	ex.Request.SetRequestURIBytes(uri)
	host := to.authority
	if u.config.PreserveHost && ex.Client.Host != "" {
		host = ex.Client.Host
	}
	ex.Request.Header.SetHost(host)
	if ex.destination != "" {
		ex.Request.Header.Set("Destination", to.key().scheme()+"://"+host+to.base+stripPrefix(ex.destination, u.config.StripPrefix))
	}
}

func stripPrefix(path, prefix string) string {
	if rest, ok := cutBase(path, prefix); ok {
		return cmp.Or(rest, "/")
	}
	return path
}

// cutBase removes the beginning of a path. It removes whole segments only: /api does not match /apix.
func cutBase(path, base string) (rest string, ok bool) {
	rest, ok = strings.CutPrefix(path, strings.TrimSuffix(base, "/"))
	return rest, ok && (rest == "" || rest[0] == '/')
}

func isBelow(path, base string) bool {
	_, ok := cutBase(path, base)
	return ok
}

// setHeader replaces all headers with this name. An empty value removes them.
func setHeader(h *fasthttp.RequestHeader, name, value string) {
	h.Del(name)
	if value != "" {
		h.Set(name, value)
	}
}

// cleanRequest removes hop-by-hop headers and headers that the client may not set. It runs before
// the gateway sets its own headers, because a client can list any header in Connection. It returns
// whether the client accepts trailers.
func (u *Upstream) cleanRequest(ex *Exchange) (wantsTrailers bool) {
	h := &ex.Request.Header
	var stack [16]string
	names := stack[:0]
	cookies := bytes.Join(h.PeekAll("Cookie"), []byte("; "))
	var invalid []string
	for key, value := range h.All() {
		if !httptoken.IsValid(key) {
			invalid = append(invalid, string(key))
		} else if name := ex.ownedHeader(key); name != "" {
			names = append(names, name)
		} else if name := hopByHop(key); name != "" {
			names = appendConnectionOptions(append(names, name), name, value)
			wantsTrailers = wantsTrailers || string(key) == "Te" && bytes.EqualFold(value, []byte("trailers"))
		} else if isForwardedHeader(key) && !keepForwardedHeader(ex, key) || u.isAlias(key, ex) {
			names = append(names, string(key))
		}
	}
	deleteHeaders(h, names, invalid)
	if !containsFold(names, "Cookie") && !containsFold(ex.Remove, "Cookie") {
		restoreCookies(h, cookies)
	}
	return wantsTrailers
}

// restoreCookies restores the original Cookie header. Iterating over the headers makes fasthttp
// parse the cookies, and it drops values that it considers malformed, such as JSON.
func restoreCookies(h *fasthttp.RequestHeader, cookies []byte) {
	if len(cookies) == 0 {
		return
	}
	h.Del("Cookie")
	h.DisableSpecialHeader() // prevents parsing it again
	h.AddBytesV("Cookie", cookies)
	h.EnableSpecialHeader()
}

func containsFold(names []string, name string) bool {
	return slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
}

// header is the header of a request or a response.
type header interface {
	Del(name string)
	DisableNormalizing() bool
	EnableNormalizing() bool
}

// deleteHeaders removes headers, except those that frame the message. Names that are not valid tokens can only be found without
// normalization.
func deleteHeaders(h header, names, invalid []string) {
	for _, name := range names {
		if !isFraming(name) {
			h.Del(name)
		}
	}
	if len(invalid) == 0 {
		return
	}
	h.DisableNormalizing()
	for _, name := range invalid {
		h.Del(name)
	}
	h.EnableNormalizing()
}

// appendConnectionOptions adds the headers listed in a Connection header.
func appendConnectionOptions(names []string, name string, value []byte) []string {
	if name != "Connection" {
		return names
	}
	for token := range bytes.SplitSeq(value, []byte(",")) {
		token = bytes.TrimSpace(token)
		if len(token) > 0 && !isConnectionOption(token) {
			names = append(names, string(token))
		}
	}
	return names
}

// RemoveConnectionOptions removes the headers that a client lists in Connection, and the list itself. Otherwise, it would also remove
// headers of this name that are set later.
func RemoveConnectionOptions(h *fasthttp.RequestHeader) {
	var names []string
	for _, value := range h.PeekAll("Connection") {
		names = appendConnectionOptions(names, "Connection", value)
	}
	isUpgrade := containsFold(names, "Upgrade")
	names = slices.DeleteFunc(names, func(name string) bool { return containsFold(hopByHopNames, name) }) // they have a meaning until the request is forwarded
	deleteHeaders(h, names, nil)
	h.Del("Connection")
	if isUpgrade {
		h.Set("Connection", "Upgrade")
	}
}

// RemoveAliases removes headers such as X_Tenant if there is also X-Tenant. Many servers confuse them.
func RemoveAliases(h *fasthttp.RequestHeader) {
	var names []string
	for name := range h.All() {
		if httptoken.MayBeAlias(name) {
			names = append(names, string(name))
		}
	}
	for _, name := range names {
		if len(h.Peek(normalizeName(name))) > 0 {
			h.Del(name)
		}
	}
}

func isConnectionOption(token []byte) bool {
	return bytes.EqualFold(token, []byte("close")) || bytes.EqualFold(token, []byte("keep-alive"))
}

// isFraming reports whether a header must not be removed through Connection or Trailer, because
// this would change the meaning of the message.
func isFraming(name string) bool {
	return strings.EqualFold(name, "Host") || strings.EqualFold(name, "Content-Length") ||
		strings.EqualFold(name, "Transfer-Encoding")
}

// hopByHop returns the canonical name of a hop-by-hop header, or "". The key must be normalized.
func hopByHop(key []byte) string {
	for _, name := range hopByHopNames {
		if string(key) == name {
			return name
		}
	}
	return ""
}

var hopByHopNames = []string{ //nolint:gochecknoglobals // a constant table
	"Connection", "Keep-Alive", "Proxy-Connection", "Proxy-Authenticate", "Proxy-Authorization",
	"Te", "Upgrade", "Expect", "Http2-Settings",
}

// ownedHeader returns the canonical name of a header that the gateway sets or removes, or "".
func (ex *Exchange) ownedHeader(key []byte) string {
	same := func(name string) bool { return len(key) == len(name) && strings.EqualFold(string(key), name) }
	switch {
	case ex.RequestID != "" && same("X-Request-Id"):
		return "X-Request-Id"
	case ex.Trace.IsValid() && same("Traceparent"):
		return "Traceparent"
	case ex.Trace.IsValid() && same("Tracestate"):
		return "Tracestate"
	}
	for _, name := range ex.Remove {
		if same(name) {
			return name
		}
	}
	for _, header := range ex.Headers {
		if same(header.Name) {
			return header.Name
		}
	}
	return ""
}

// isAlias detects confusable names: many servers treat -, _ and other special characters in header names as equal.
func (u *Upstream) isAlias(key []byte, ex *Exchange) bool {
	if !httptoken.MayBeAlias(key) {
		return false
	}
	name := normalizeName(string(key))
	switch name {
	case "x-real-ip", "x-request-id", "content-length", "transfer-encoding":
		return true
	}
	if containsFold(pathHeaders, name) {
		return !ex.Client.TrustedPeer // gunicorn only knows SCRIPT_NAME
	}
	if strings.HasPrefix(name, "x-forwarded-") || containsFold(hopByHopNames, name) || u.headers.affects(name) {
		return true
	}
	same := func(other string) bool { return normalizeName(other) == name }
	return slices.ContainsFunc(ex.Remove, same) || slices.ContainsFunc(ex.Headers, func(h Header) bool { return same(h.Name) })
}

// normalizeName returns the same text for all names that a server can take for each other, see [httptoken.MayBeAlias].
func normalizeName(name string) string {
	return strings.Map(func(r rune) rune {
		if r > unicode.MaxASCII || !httptoken.IsAlphanumeric(byte(r)) {
			return '-'
		}
		return unicode.ToLower(r)
	}, name)
}

// cleanResponse removes hop-by-hop headers, and what is no valid HTTP: names that are no tokens, and control
// characters in the reason phrase. It returns whether a header can contain the address of the upstream.
func cleanResponse(r *fasthttp.Response) (hasAddress bool) {
	h := &r.Header
	if bytes.ContainsFunc(h.StatusMessage(), unicode.IsControl) {
		h.SetStatusMessage(nil)
	}
	var stack [16]string
	names := stack[:0]
	var invalid []string
	for key, value := range h.All() {
		if !httptoken.IsValid(key) {
			invalid = append(invalid, string(key))
		} else if name := hopByHop(key); name != "" {
			names = appendConnectionOptions(append(names, name), name, value)
		}
		hasAddress = hasAddress || namesAddress(key)
	}
	deleteHeaders(h, names, invalid)
	h.ResetConnectionClose()
	h.SetProtocol([]byte("HTTP/1.1"))
	return hasAddress
}

// setIfNotEmpty sets a header that cleanRequest has removed. The name must be in fasthttp's normalized
// form. Empty values are ignored.
func setIfNotEmpty(h *fasthttp.RequestHeader, name string, value []byte) {
	if len(value) > 0 {
		h.SetCanonical([]byte(name), value)
	}
}
