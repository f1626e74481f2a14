package rewrite

import (
	"bytes"
	"cmp"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// redirectRewriter replaces the upstream's address in response headers with the public address. Without it, clients
// could not follow redirects, and would not send cookies back.
type redirectRewriter struct {
	// public is the URL that the client has requested, in front of any trusted proxy.
	public URL
	// sent is the URL of the request as the upstream has received it.
	sent URL
	// address is the host and port in the upstream's URL. It differs from sent.Host if the route has preserve_host or
	// upstream_host.
	address string

	// publicBase and sentBase are the prefixes in which the two paths differ, see differentBases.
	publicBase, sentBase string

	prefixAll bool // see [Redirects]
}

// namesAddress reports whether a response header can contain the upstream's address.
func namesAddress(key []byte) bool {
	switch string(key) {
	case "Location", "Content-Location", "Refresh", "Set-Cookie":
		return true
	}
	return false
}

// URL is the address of a request. The host can have a port.
type URL struct{ Scheme, Host, Path string }

// Redirects replaces the upstream's address with the public one in the redirects and cookies of a response, as nginx's
// proxy_redirect and proxy_cookie_path do.
//
// public is the URL that the client has requested. sent is the URL that the upstream has received, and address is the
// upstream's host and port. Normally, only URLs that name the upstream's own host get back the prefix that the gateway
// has removed. With prefixAll, URLs without a host or with the public host get it too.
func Redirects(response *fasthttp.ResponseHeader, public, sent URL, address string, prefixAll bool) {
	r := redirectRewriter{
		public:    public,
		sent:      sent,
		address:   address,
		prefixAll: prefixAll,
	}
	r.publicBase, r.sentBase = differentBases(public.Path, sent.Path)

	r.translateHeader(response, "Location", 0)
	r.translateHeader(response, "Content-Location", 0)

	// Refresh has a value such as "5; url=/login".
	urlStart := bytes.IndexByte(response.Peek("Refresh"), '=') + 1
	r.translateHeader(response, "Refresh", urlStart)

	editCookies(response, r.publicCookie)
}

// translateHeader translates the URL that begins at the index start in a header's value. The URL may be quoted.
func (r *redirectRewriter) translateHeader(h *fasthttp.ResponseHeader, name string, start int) {
	value := string(h.Peek(name))
	url := strings.TrimLeft(value[start:], `'"`)
	if public := r.publicURL(url); public != url {
		h.Set(name, strings.TrimSuffix(value, url)+public)
	}
}

// publicURL translates a URL from the upstream for the client. It returns the URL unchanged if it names another host.
//
// A translated URL has no host. A client could send a false one in Host or X-Forwarded-Host, and a cache in front of
// the gateway would then redirect other clients there.
func (r *redirectRewriter) publicURL(url string) string {
	scheme, rest, _ := strings.Cut(url, "://")
	switch {
	case strings.HasPrefix(url, "//"):
		scheme = r.sent.Scheme
		rest = url[len("//"):]

	case strings.HasPrefix(url, "/"):
		// The URL has no host, and the translation must not give it one.
		path, query := cutBefore(url, "?#")
		addPrefix := r.prefixAll && !beginsWithHost(path)
		path = r.publicPath(path, addPrefix)
		if beginsWithHost(path) {
			return url
		}
		return path + query
	}

	host, rest := cutBefore(rest, "/?#")
	isOwn, isPublic := r.classify(strings.ToLower(scheme), host)
	if !isOwn {
		return url
	}

	path, query := cutBefore(rest, "?#")
	addPrefix := r.prefixAll || !isPublic
	path = r.publicPath(cmp.Or(path, "/"), addPrefix)

	// Without the host before it, a path such as //evil.example would lead to another site. "/." keeps it a path.
	if beginsWithHost(path) {
		path = "/." + path
	}
	return path + query
}

// beginsWithHost reports whether browsers may read a host at the start of a path. They do after "//", even if it is
// written as "/\" or has a tab between the slashes.
func beginsWithHost(path string) bool {
	return len(path) > 1 && strings.IndexByte("/\\\t", path[1]) >= 0
}

// cutBefore splits text before the first occurrence of one of the characters.
func cutBefore(text, chars string) (before, after string) {
	if i := strings.IndexAny(text, chars); i >= 0 {
		return text[:i], text[i:]
	}
	return text, ""
}

// classify reports whether a scheme and host refer to the upstream. isPublic reports that they use the public name,
// which the upstream has received because of preserve_host.
func (r *redirectRewriter) classify(scheme, host string) (isOwn, isPublic bool) {
	if scheme != "http" && scheme != "https" {
		return false, false
	}

	hostIs := func(own string) bool {
		return strings.EqualFold(withoutDefaultPort(scheme, host), withoutDefaultPort(r.sent.Scheme, own))
	}

	// nginx and Apache combine the name in the Host header with the port on which they listen.
	name, _ := header.SplitHost(r.sent.Host)
	_, port := header.SplitHost(r.address)
	isFromHostHeader := hostIs(r.sent.Host) || hostIs(strings.TrimSuffix(name+":"+port, ":"))
	if !isFromHostHeader {
		return hostIs(r.address), false
	}

	if r.sent.Host != r.public.Host {
		return true, false
	}

	// A redirect to the public host with another scheme means that the application requires https. It must stay as it
	// is, or the application would redirect the client again and again.
	return scheme == r.sent.Scheme, true
}

func withoutDefaultPort(scheme, host string) string {
	if scheme == "https" {
		return strings.TrimSuffix(host, ":443")
	}
	return strings.TrimSuffix(host, ":80")
}

// publicPath translates a path from the upstream for the client.
//
// If addPrefix is set, the path gets back the prefix that the gateway has removed, unless the application knows the
// prefix and has added it itself. That is right for a URL that named the upstream's host.
//
// Other paths are ambiguous. An API under /api that redirects to /login may mean a page that another application
// serves. So without addPrefix, only a redirect that adds or removes the request path's trailing slash is translated.
func (r *redirectRewriter) publicPath(path string, addPrefix bool) string {
	onlySlashDiffers := path == r.sent.Path+"/" || path+"/" == r.sent.Path
	if r.sentBase == "" && onlySlashDiffers {
		return r.publicBase + path
	}
	if !addPrefix {
		return path
	}

	hasPrefixAlready := len(r.publicBase) > len(r.sentBase) && IsBelow(path, r.publicBase)
	if hasPrefixAlready {
		return path
	}

	if rest, ok := cutBase(path, r.sentBase); ok {
		return cmp.Or(r.publicBase+rest, "/")
	}
	return path
}

// differentBases returns two paths without their common trailing segments. If the client asked for
// /users/7/orders and the upstream received /v2/people/7/orders, they are /users and /v2/people.
func differentBases(public, sent string) (publicBase, sentBase string) {
	public = strings.TrimSuffix(public, "/")
	sent = strings.TrimSuffix(sent, "/")

	for {
		i := strings.LastIndexByte(public, '/')
		j := strings.LastIndexByte(sent, '/')
		if i < 0 || j < 0 || public[i:] != sent[j:] {
			return public, sent
		}
		public = public[:i]
		sent = sent[:j]
	}
}

// editCookies replaces the value of each Set-Cookie header with the result of edit.
func editCookies(h *fasthttp.ResponseHeader, edit func(cookie string) string) {
	var cookies []string
	isChanged := false
	for _, value := range h.Cookies() {
		cookie := edit(string(value))
		isChanged = isChanged || cookie != string(value)
		cookies = append(cookies, cookie)
	}
	if !isChanged {
		return
	}

	h.DelAllCookies()
	for _, cookie := range cookies {
		h.Add("Set-Cookie", cookie)
	}
}

// publicCookie translates the path of a cookie, and removes its domain if that names the upstream. A cookie without a
// domain belongs to the host that the client used.
func (r *redirectRewriter) publicCookie(cookie string) string {
	parts := strings.Split(cookie, ";")
	kept := parts[:1] // the cookie's name and value

	for _, attribute := range parts[1:] {
		name, value, _ := strings.Cut(attribute, "=")
		switch strings.ToLower(strings.TrimSpace(name)) {
		case "domain":
			if r.isOwnDomain(strings.TrimSpace(value)) {
				continue
			}
		case "path":
			attribute = strings.TrimSuffix(attribute, value) + r.cookiePath(value)
		}
		kept = append(kept, attribute)
	}
	return strings.Join(kept, ";")
}

// isOwnDomain reports whether a cookie's domain names the upstream, and does not include the public host.
func (r *redirectRewriter) isOwnDomain(domain string) bool {
	domain = "." + strings.ToLower(strings.TrimPrefix(domain, "."))
	sent, _ := header.SplitHost(strings.ToLower(r.sent.Host))
	configured, _ := header.SplitHost(strings.ToLower(r.address))
	public, _ := header.SplitHost(strings.ToLower(r.public.Host))

	namesUpstream := domain == "."+sent || domain == "."+configured
	return namesUpstream && !strings.HasSuffix("."+public, domain)
}

// cookiePath translates the path of a cookie, unless the client would send the cookie back anyway. So cookies for /
// stay valid for all applications on the public host.
func (r *redirectRewriter) cookiePath(path string) string {
	translated := r.publicPath(path, true)
	if !strings.HasPrefix(path, "/") || IsBelow(r.public.Path, path) {
		return path
	}
	if strings.Contains(translated, ";") {
		return path // the ";" would begin a new attribute
	}
	return translated
}
