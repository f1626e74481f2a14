package cache

import (
	"bytes"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// Request describes a request of a client to the cache. It can be used once.
type Request struct {
	// HTTP is the request as the client has sent it, with its whole body. The cache does not change it.
	HTTP *fasthttp.Request
	// Scheme, Host and Path are the ones that decide about the route, and that the upstream sees. Path is canonical. The query comes from HTTP.
	Scheme, Host, Path string
	// Route identifies the route with its upstream and its header rules. Routes do not share responses, even if they have the same URL.
	Route string
	// IsProxied means that the upstream sees the X-Forwarded-* headers of HTTP, because a trusted proxy has sent them.
	IsProxied bool
	// IsAuthenticated means that the gateway knows the user, or has asked another service about the request. The cache recognizes the usual
	// headers for credentials itself.
	IsAuthenticated bool
	// Identity has a line "Name: value" for each thing that the gateway knows about the user, such as the headers that it sets for the upstream. It
	// selects variants as the headers of the client do.
	Identity string
	Policy   *Policy
	// Client is the address under which the memory for large bodies is counted. Each can have a quarter of it.
	Client netip.Addr
	// MaxWait is how long the client waits for the response to somebody else.
	MaxWait time.Duration
	// IsUpstreamFailing lets [Cache.Fetch] respond with a stale response at once. Otherwise, clients would wait for the probe of a circuit breaker.
	IsUpstreamFailing bool
	// Interim passes 1xx responses to the client. The cache calls it in the goroutine of the client. nil: they are dropped.
	Interim InterimSender
	// NewFetcher prepares a request to the upstream. The cache calls it in the goroutine of the client.
	NewFetcher NewFetcher
	// WatchBody can replace a streamed body of the response by one that passes all calls on. nil: it is not called.
	WatchBody func(Body) Body

	requestInfo      // set by Lookup
	mustBypass  bool // see headerNames

	// These are set by Fetch.
	mustNotWait       bool       // for the response to another request
	failure           error      // of the request for which this one has waited
	failedClient      netip.Addr // of that request
	isNotWorthStoring bool       // that is why the request is forwarded
	staleVariant      string     // see [Cache.findStale]
	forwardedAt       time.Time
}

// requestInfo is what the cache needs of a request after its client has left, and after forwarding has changed the headers.
type requestInfo struct {
	id             urlID
	path           string // for purges, see unescapePath
	route          string // with the headers of a trusted proxy that select a variant
	identity       string
	policy         *Policy
	client         netip.Addr
	hasCredentials bool
}

// markID identifies what is known about the URL besides the responses. Requests with credentials have marks of their own: a user with a private
// page must not keep the page for others out of the cache.
func (r *requestInfo) markID() urlID {
	id := r.id
	if r.hasCredentials {
		id[0] ^= 1
	}
	return id
}

// NewFetcher returns a Fetcher that sends request and fills response. Both belong to it. It must copy everything else that it needs, because it
// can outlive the request of the client. What the gateway changes for the upstream must be changed in request.
type NewFetcher func(request *fasthttp.Request, response *fasthttp.Response) Fetcher

// Fetcher is one request to the upstream, for all clients that wait for it.
type Fetcher interface {
	// Fetch returns when the header of the response has arrived. The body can be a stream, which the cache closes. Until then, interim gets the 1xx
	// responses.
	Fetch(interim InterimSender) error
	// Abort ends the request, because no client needs it any more. It can be called at any time, also before Fetch and after its end.
	Abort()
}

// Body is the streamed body of a response.
type Body interface {
	io.ReadCloser
	io.WriterTo
}

// setBodyStream must be used for each streamed body. Replacing it in the response would close it.
func (r *Request) setBodyStream(resp *fasthttp.Response, body Body, size int) {
	if r.WatchBody != nil {
		body = r.WatchBody(body)
	}
	resp.SetBodyStream(body, size)
}

// prepare fills requestInfo.
func (r *Request) prepare() {
	names := readHeaderNames(r)
	r.requestInfo = requestInfo{
		id: r.urlID(names.ofURL), path: unescapePath(r.Path), route: r.Route + string(names.ofVariant), identity: r.Identity, policy: r.Policy, client: r.Client,
		hasCredentials: r.IsAuthenticated || names.hasCredentials,
	}
	r.mustBypass = names.mustBypass
}

// urlID identifies the URL as the upstream sees it.
func (r *Request) urlID(forwarded []byte) urlID {
	var stack [512]byte
	key := append(append(stack[:0], r.Scheme...), '\n')
	key = append(append(append(key, r.Host...), '\n'), r.Path...)
	uri, _, _ := bytes.Cut(r.HTTP.Header.RequestURI(), []byte("#"))
	if i := bytes.IndexByte(uri, '?'); i >= 0 {
		key = append(key, uri[i:]...)
	}
	return newURLID(append(key, forwarded...))
}

// isCacheable reports whether the cache can respond to the request at all.
func (r *Request) isCacheable() bool {
	h := &r.HTTP.Header
	return (h.IsGet() || h.IsHead()) && !r.HTTP.IsBodyStream() && len(r.HTTP.Body()) == 0 && !r.mustBypass &&
		!strings.EqualFold(string(h.Peek("Upgrade")), "websocket")
}

// mustForward reports whether only the upstream can respond, because nothing is stored: a response to HEAD or to a range would not fill the
// cache, and a user who has a private page should get a 304.
func (r *Request) mustForward() bool {
	return r.HTTP.Header.IsHead() || hasHeader(r.HTTP, "Range") || r.hasCredentials && hasHeader(r.HTTP, conditions()...)
}

// conditions lists the headers that make a response depend on what the client already has.
func conditions() []string {
	return []string{"If-None-Match", "If-Modified-Since", "If-Match", "If-Unmodified-Since", "If-Range"}
}

// hasHeader looks up single names. Iterating over the headers of a request would change its cookies.
func hasHeader(r *fasthttp.Request, names ...string) bool {
	for _, name := range names {
		if len(r.Header.Peek(name)) > 0 {
			return true
		}
	}
	return false
}

// headerNames is what the names of the request headers tell about a request. All headers count, because a client could hide a cookie behind an empty
// one.
type headerNames struct {
	hasCredentials bool
	// mustBypass means that the upstream may see another request than the cache, see isDeceptive. Otherwise, an attacker could replace the stored
	// response to another one.
	mustBypass bool
	// These are the headers of a trusted proxy, which can change links and redirects in the response. A POST must remove a page also if it comes
	// through another proxy, so only those that name the URL are part of it. Via selects a variant too, also that of a client.
	ofURL, ofVariant []byte
}

// Requests with more header lines or more commas in them are forwarded, because the cache copies and compares the parts several times.
const (
	maxHeaderLines = 100 // the limit of Apache
	maxCommas      = 256 // browsers send about 20, and W3C Baggage allows 180. Those in cookies do not count
)

func readHeaderNames(r *Request) (names headerNames) {
	h := &r.HTTP.Header
	if len(h.PeekAll(fasthttp.HeaderCookie)) > 0 {
		// Iterating changes the cookies, and omits those that fasthttp cannot parse, such as JSON.
		names.hasCredentials = true
		copied := fasthttp.AcquireRequest()
		defer fasthttp.ReleaseRequest(copied)
		h.CopyTo(&copied.Header)
		h = &copied.Header
	}
	var stack [64]byte
	lines, commas := 0, 0
	for name, value := range h.All() {
		name = appendLower(stack[:0], name)
		names.hasCredentials = names.hasCredentials || isCredential(name)
		if lines++; string(name) != "cookie" {
			commas += bytes.Count(value, []byte(","))
		}
		names.mustBypass = names.mustBypass || lines > maxHeaderLines || commas > maxCommas || isDeceptive(name, value)
		switch {
		case string(name) == "via":
			names.ofVariant = appendLine(names.ofVariant, name, nil) // nginx does not compress for such requests, and does not say so
		case r.IsProxied && isForwarded(name) && !isInURL(string(name)):
			names.ofVariant = appendLine(names.ofVariant, name, value)
		}
	}
	if r.IsProxied {
		for _, name := range headersOfURL() { // in a fixed order, because Go's HTTP/2 client sends them in a random one
			for _, value := range h.PeekAll(name) {
				names.ofURL = appendLine(names.ofURL, []byte(name), value)
			}
		}
	}
	return names
}

func appendLine(b, name, value []byte) []byte {
	return append(append(append(append(b, '\n'), name...), '='), value...)
}

func appendLower(b, text []byte) []byte {
	for _, c := range text {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		b = append(b, c)
	}
	return b
}

// isCredential recognizes names such as Authorization, X-API-Key, Private-Token, X-Remote-User and Ssl-Client-Subject-Dn. Those with Sec- are of
// browsers, which send Sec-Fetch-User with each click on a link.
func isCredential(name []byte) bool {
	if bytes.HasPrefix(name, []byte("sec-")) {
		return false
	}
	for _, part := range []string{"cookie", "auth", "token", "key", "session", "jwt", "cert", "-user", "user-id", "secret", "passw", "signature", "ssl-client"} {
		if bytes.Contains(name, []byte(part)) {
			return true
		}
	}
	return false
}

// isDeceptive recognizes headers with which a client can get a response that does not belong to the URL and to the other headers.
func isDeceptive(name, value []byte) bool {
	switch string(name) {
	case "x-http-method-override", "x-http-method", "x-method-override", "x-original-url", "x-rewrite-url", "x-host", "x-original-host",
		"x-url-scheme", "front-end-https":
		return true // some frameworks respond as if the request had another method, path, host or scheme
	case "connection":
		return removesHeaders(value)
	}
	return httptoken.MayBeAlias(name)
}

// removesHeaders reports whether a Connection header lists others, which the upstream does not get then.
func removesHeaders(connection []byte) bool {
	for option := range bytes.SplitSeq(connection, []byte(",")) {
		switch strings.ToLower(string(bytes.TrimSpace(option))) {
		case "", "close", "keep-alive", "upgrade", "http2-settings", "te":
		default:
			return true
		}
	}
	return false
}

func isForwarded(name []byte) bool {
	switch string(name) {
	case "x-forwarded-for":
		return false // it only describes the client
	case "x-script-name", "script-name", "path-info":
		return true
	}
	return bytes.HasPrefix(name, []byte("x-forwarded-"))
}

// headersOfURL lists the headers of a proxy that are part of the URL that the upstream sees.
func headersOfURL() []string {
	return []string{"x-forwarded-host", "x-forwarded-proto", "x-forwarded-port", "x-forwarded-prefix"}
}

// isInURL reports whether a header is part of that URL.
func isInURL(name string) bool { return name == "host" || slices.Contains(headersOfURL(), name) }
