package rewrite

import (
	"bytes"
	"cmp"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// redirectRewriter replaces the address of the upstream in response headers with the public one. Otherwise, clients
// could not follow redirects, and would not send cookies back.
type redirectRewriter struct {
	publicHost, clientPath string // what the client has requested, in front of any trusted proxy
	// scheme, host and path are the address of the request as the upstream knows it.
	scheme, host, path string
	address            string // the host and port in the URL of the upstream; host differs with preserve_host or upstream_host
	// publicBase and base are the prefixes in which the two paths differ, see differentBases.
	publicBase, base string
	prefixAll        bool // see [Redirects]
}

// namesAddress reports whether a response header can contain the address of the upstream.
func namesAddress(key []byte) bool {
	switch string(key) {
	case "Location", "Content-Location", "Refresh", "Set-Cookie":
		return true
	}
	return false
}

// URL is the address of a request. The host can have a port.
type URL struct{ Scheme, Host, Path string }

// Redirects replaces the address of the upstream with the public one in the redirects and cookies of a response, as
// nginx's proxy_redirect and proxy_cookie_path do. public is what the client has asked for, and sent is what the
// upstream at address has received. With prefixAll, a URL without a host or with the public host gets the removed prefix
// too.
func Redirects(response *fasthttp.ResponseHeader, public, sent URL, address string, prefixAll bool) {
	t := redirectRewriter{
		scheme:     sent.Scheme,
		host:       sent.Host,
		path:       sent.Path,
		publicHost: public.Host,
		clientPath: public.Path,
	}
	t.address = address
	t.prefixAll = prefixAll
	t.publicBase, t.base = differentBases(t.clientPath, t.path)
	t.translateHeader(response, "Location", 0)
	t.translateHeader(response, "Content-Location", 0)
	t.translateHeader(response, "Refresh", 1+bytes.IndexByte(response.Peek("Refresh"), '=')) // such as 5; url=/login
	editCookies(response, t.publicCookie)
}

// translateHeader translates the URL that begins at a position in a header.
func (t *redirectRewriter) translateHeader(h *fasthttp.ResponseHeader, name string, start int) {
	value := string(h.Peek(name))
	url := strings.TrimLeft(value[start:], `'"`)
	if public := t.publicURL(url); public != url {
		h.Set(name, strings.TrimSuffix(value, url)+public)
	}
}

// publicURL translates a URL, unless it names another host. The result has no host: a client could send a wrong one in
// Host or X-Forwarded-Host, and a cache in front would then redirect others there.
func (t *redirectRewriter) publicURL(url string) string {
	scheme, rest, _ := strings.Cut(url, "://")
	if strings.HasPrefix(url, "//") {
		scheme, rest = t.scheme, url[len("//"):]
	} else if strings.HasPrefix(url, "/") {
		path, query := cutBefore(url, "?#")
		if path = t.publicPath(path, t.prefixAll && !beginsWithHost(path)); beginsWithHost(path) {
			return url
		}
		return path + query
	}
	host, rest := cutBefore(rest, "/?#")
	isOwn, isPublic := t.classify(strings.ToLower(scheme), host)
	if !isOwn {
		return url
	}
	path, query := cutBefore(rest, "?#")
	path = t.publicPath(cmp.Or(path, "/"), t.prefixAll || !isPublic)
	if beginsWithHost(path) {
		path = "/." + path
	}
	return path + query
}

// beginsWithHost reports whether browsers read a host in a path: after //, even if it is written as /\ or with a tab.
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

// classify reports whether a scheme and host name the upstream, and whether they do so by the public name, which the
// upstream has received because of preserve_host.
func (t *redirectRewriter) classify(scheme, host string) (isOwn, isPublic bool) {
	if scheme != "http" && scheme != "https" {
		return false, false
	}
	is := func(own string) bool {
		return strings.EqualFold(withoutDefaultPort(scheme, host), withoutDefaultPort(t.scheme, own))
	}
	// nginx and Apache combine the name in the Host header with the port on which they listen.
	name, _ := header.SplitHost(t.host)
	_, port := header.SplitHost(t.address)
	if !is(t.host) && !is(strings.TrimSuffix(name+":"+port, ":")) {
		return is(t.address), false
	}
	// With another scheme, the application requires https, and would redirect the client again and again.
	isPublic = t.host == t.publicHost
	return !isPublic || scheme == t.scheme, isPublic
}

func withoutDefaultPort(scheme, host string) string {
	if scheme == "https" {
		return strings.TrimSuffix(host, ":443")
	}
	return strings.TrimSuffix(host, ":80")
}

// publicPath translates a path. If it was in a URL with the host of the upstream, it gets the prefix that the gateway
// has removed, unless the application knows the prefix and has added it. Without that host, an API under /api can also
// mean a page such as /login that another application serves. So only a redirect that adds or removes the slash at the
// end is translated.
func (t *redirectRewriter) publicPath(path string, hadOwnHost bool) string {
	onlySlashDiffers := path == t.path+"/" || path+"/" == t.path
	switch {
	case t.base == "" && onlySlashDiffers:
		return t.publicBase + path
	case !hadOwnHost, len(t.publicBase) > len(t.base) && IsBelow(path, t.publicBase):
		return path
	}
	if rest, ok := cutBase(path, t.base); ok {
		return cmp.Or(t.publicBase+rest, "/")
	}
	return path
}

// differentBases returns two paths without their common trailing segments. If the client asked for
// /users/7/orders and the upstream received /v2/people/7/orders, they are /users and /v2/people.
func differentBases(public, received string) (publicBase, base string) {
	public, received = strings.TrimSuffix(public, "/"), strings.TrimSuffix(received, "/")
	for {
		i := strings.LastIndexByte(public, '/')
		j := strings.LastIndexByte(received, '/')
		if i < 0 || j < 0 || public[i:] != received[j:] {
			return public, received
		}
		public = public[:i]
		received = received[:j]
	}
}

// editCookies replaces the value of each Set-Cookie header.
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

// publicCookie translates a cookie. Without a domain, it belongs to the host that the client used.
func (t *redirectRewriter) publicCookie(cookie string) string {
	parts := strings.Split(cookie, ";")
	kept := parts[:1]
	for _, attribute := range parts[1:] {
		name, value, _ := strings.Cut(attribute, "=")
		switch strings.ToLower(strings.TrimSpace(name)) {
		case "domain":
			if t.isOwnDomain(strings.TrimSpace(value)) {
				continue
			}
		case "path":
			attribute = strings.TrimSuffix(attribute, value) + t.cookiePath(value)
		}
		kept = append(kept, attribute)
	}
	return strings.Join(kept, ";")
}

// isOwnDomain reports whether a domain is the upstream, and not one that the public host belongs to.
func (t *redirectRewriter) isOwnDomain(domain string) bool {
	domain = "." + strings.ToLower(strings.TrimPrefix(domain, "."))
	own, _ := header.SplitHost(strings.ToLower(t.host))
	configured, _ := header.SplitHost(strings.ToLower(t.address))
	public, _ := header.SplitHost(strings.ToLower(t.publicHost))
	return (domain == "."+own || domain == "."+configured) && !strings.HasSuffix("."+public, domain)
}

// cookiePath translates the path of a cookie, unless the client would send the cookie back anyway. So cookies for /
// stay valid for all applications on the public host.
func (t *redirectRewriter) cookiePath(path string) string {
	public := t.publicPath(path, true)
	// A ";" would begin an attribute.
	if !strings.HasPrefix(path, "/") || IsBelow(t.clientPath, path) || strings.Contains(public, ";") {
		return path
	}
	return public
}
