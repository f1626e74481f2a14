package proxy

import (
	"bytes"
	"cmp"
	"io"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// rewriteRequest writes the request for the upstream to ex.outbound. The client's request does not change.
func (u *Forwarder) rewriteRequest(ex *Exchange) {
	in, h := ex.Request, &ex.outbound.Header
	h.SetMethodBytes(in.Header.Method())
	h.SetNoDefaultContentType(true)
	header.Copy(h, &in.Header, func(name []byte, class header.Class) bool {
		return class.Has(header.HopByHop|header.Forwarding) || ex.replaces(name) || u.headers.Replaces(name)
	})
	if ex.RemoveCookie != "" {
		others := header.WithoutCookie(header.Cookies(h), ex.RemoveCookie)
		if header.Del(h, fasthttp.HeaderCookie); len(others) > 0 {
			header.Add(h, []byte(fasthttp.HeaderCookie), others)
		}
	}
	forwarded := ex.Client.Forwarded
	if removed := u.config.StripPrefix; rewrite.IsBelow(ex.Path, removed) {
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
	u.headers.Request(h)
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
		header.IsOneOf(name, ex.Remove) || slices.ContainsFunc(ex.Headers, func(f Header) bool { return header.Same(name, f.Name) })
}

// setURL sets the path, query and host for one attempt. With an explicit host, fasthttp does not parse the URI, which would
// normalize the path.
func (u *Forwarder) setURL(ex *Exchange, to address) {
	var stack [512]byte
	uri := append(append(stack[:0], to.base...), rewrite.StripPrefix(ex.Path, u.config.StripPrefix)...)
	ex.outbound.SetRequestURIBytes(append(uri, ex.Query...))
	host := to.authority
	if u.config.PreserveHost && ex.Host != "" {
		host = ex.Host
	}
	ex.outbound.Header.SetHost(host)
	if ex.Destination != "" && u.config.TranslateDestination { // Apache refuses any other address, also if only the scheme differs
		ex.outbound.Header.Set("Destination", to.key().scheme()+"://"+host+to.base+rewrite.StripPrefix(ex.Destination, u.config.StripPrefix))
	}
}

// rewriteResponse prepares the header of the upstream's response for the client.
func (f *forwardCall) rewriteResponse() {
	ex := f.ex
	if hasAddress := rewrite.CleanResponse(ex.Response); hasAddress {
		path, _, _ := bytes.Cut(ex.outbound.Header.RequestURI(), []byte("?"))
		public := rewrite.URL{Scheme: ex.Client.Scheme, Host: ex.Client.Host, Path: ex.Client.Prefix + cmp.Or(ex.PublicPath, ex.Path)}
		rewrite.Redirects(&ex.Response.Header, public, rewrite.URL{Scheme: f.scheme, Host: string(ex.outbound.Header.Host()), Path: string(path)})
	}
}
