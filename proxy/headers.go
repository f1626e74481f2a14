package proxy

import (
	"bytes"
	"cmp"
	"io"
	"slices"
	"strings"
	"unicode"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// rewrite writes the request for the upstream to ex.outbound. The client's request does not change.
func (u *Upstream) rewrite(ex *Exchange) {
	in, h := ex.Request, &ex.outbound.Header
	h.SetMethodBytes(in.Header.Method())
	h.SetNoDefaultContentType(true)
	header.Copy(h, &in.Header, func(name []byte, class header.Class) bool {
		return class.Has(header.HopByHop|header.Forwarding) || ex.replaces(name) || u.headers.replaces(name)
	})
	if ex.RemoveCookie != "" {
		others := header.WithoutCookie(header.Cookies(h), ex.RemoveCookie)
		if header.Del(h, fasthttp.HeaderCookie); len(others) > 0 {
			header.Add(h, []byte(fasthttp.HeaderCookie), others)
		}
	}
	forwarded := ex.Client.Forwarded
	if removed := u.config.StripPrefix; isBelow(ex.Path, removed) {
		forwarded.Prefix += strings.TrimSuffix(removed, "/")
	}
	forwarded.Set(h)
	if ex.RequestID != "" {
		h.SetCanonical([]byte("X-Request-Id"), []byte(ex.RequestID))
	}
	for _, field := range ex.Headers {
		if field.Value != "" {
			h.Set(field.Name, field.Value)
		}
	}
	u.headers.request(h)
	if bytes.EqualFold(in.Header.Peek("Te"), []byte("trailers")) {
		h.Set("Te", "trailers")
	}
	if ex.Upgrade {
		setUpgrade(h)
	}
	if in.IsBodyStream() {
		ex.outbound.SetBodyStream(borrowedBody{in.BodyStream(), in.BodyStream()}, in.Header.ContentLength())
	} else {
		ex.outbound.SetBodyRaw(in.Body())
	}
}

// borrowedBody reads the body of the client's request. It has no Close, because an upload can outlast the outbound request.
type borrowedBody struct {
	io.Reader
	source io.Reader // that Reader reads or decodes
}

// Stop ends a Read in progress.
func (b borrowedBody) Stop() { stopBody(b.source) }

// replaces reports whether the gateway sets or removes a header, or one that a server could take it for.
func (ex *Exchange) replaces(name []byte) bool {
	return ex.RequestID != "" && header.Same(name, "X-Request-Id") ||
		ex.Trace.IsValid() && (header.Same(name, "Traceparent") || header.Same(name, "Tracestate")) ||
		header.IsOneOf(name, ex.Remove) || hasField(ex.Headers, name)
}

func hasField(fields []Header, name []byte) bool {
	return slices.ContainsFunc(fields, func(f Header) bool { return header.Same(name, f.Name) })
}

// setURL sets the path, query and host for one attempt. With an explicit host, fasthttp does not parse the URI, which would
// normalize the path.
func (u *Upstream) setURL(ex *Exchange, to address) {
	var stack [512]byte
	uri := append(append(stack[:0], to.base...), stripPrefix(ex.Path, u.config.StripPrefix)...)
	ex.outbound.SetRequestURIBytes(append(uri, ex.Query...))
	host := to.authority
	if u.config.PreserveHost && ex.Host != "" {
		host = ex.Host
	}
	ex.outbound.Header.SetHost(host)
	if ex.Destination != "" && u.config.TranslateDestination { // Apache refuses any other address, also if only the scheme differs
		ex.outbound.Header.Set("Destination", to.key().scheme()+"://"+host+to.base+stripPrefix(ex.Destination, u.config.StripPrefix))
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
		} else if string(key) == fasthttp.HeaderConnection {
			names = header.AppendConnectionOptions(append(names, fasthttp.HeaderConnection), value)
		} else if header.ClassOf(key).Has(header.HopByHop) {
			names = append(names, string(key))
		}
		hasAddress = hasAddress || namesAddress(key)
	}
	for _, name := range names {
		h.Del(name)
	}
	for _, name := range invalid {
		h.DisableNormalizing() // otherwise fasthttp does not find it
		h.Del(name)
		h.EnableNormalizing()
	}
	h.ResetConnectionClose()
	h.SetProtocol([]byte("HTTP/1.1"))
	return hasAddress
}
