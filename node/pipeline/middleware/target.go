package middleware

import (
	"bytes"
	"errors"
	"strings"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
)

// Middleware must not change the method, host, path or query. They have already selected the route, so a changed
// request could reach something that the access rules of another route protect.
var (
	errMethodChanged = errors.New("a middleware has changed the method, which is not supported; " +
		"let the client use the other method")
	errHostChanged = errors.New("a middleware has changed the host; " +
		"use upstream_host or preserve_host of the route instead")
	errPathChanged = errors.New("a middleware has changed the path; " +
		"use rewrite or strip_prefix of the route instead")
	errQueryChanged = errors.New("a middleware has changed the query; " +
		"use rewrite of the route instead, which can read a header that the middleware sets")
)

// writeURI fills uri with the URL that the client used. It sets each part separately, because a second parser could
// split the URL differently than the gateway has.
func (req *Request) writeURI(uri *fasthttp.URI) {
	uri.SetScheme(req.Client.Scheme)
	uri.SetHost(req.Client.Authority())
	uri.SetPath(req.Path)
	uri.SetQueryString(strings.TrimPrefix(req.Query, "?"))
}

// checkTarget returns an error if a middleware has changed the method, the host, the path or the query. Fiber and
// fasthttp have two copies of each, and a handler can change either one.
func (call *Call) checkTarget(c fiber.Ctx) error {
	req := &call.req
	h := &c.Request().Header

	if c.Method() != req.Method || string(h.Method()) != req.Method {
		return errMethodChanged
	}

	var original fasthttp.URI
	req.writeURI(&original)

	// Check the first copy of the host, the path and the query, which is in the request header.
	if !strings.EqualFold(string(h.Host()), req.Client.Authority()) {
		return errHostChanged
	}
	if string(h.RequestURI()) != req.Path+req.Query {
		var uri fasthttp.URI
		_ = uri.Parse(h.Host(), h.RequestURI()) // if this fails, the comparison fails too
		if err := compareURIs(&original, &uri); err != nil {
			return err
		}
	}

	// Check the second copy, which is in the parsed URI. Comparing fills buffers that the request would keep, so clone
	// it.
	var parsed fasthttp.URI
	c.Request().URI().CopyTo(&parsed)
	return compareURIs(&original, &parsed)
}

// compareURIs returns an error if the host, the path or the query differs. It ignores differences in escaping, because
// fasthttp encodes a URI again when a handler only reads it.
func compareURIs(before, after *fasthttp.URI) error {
	switch {
	case !bytes.Equal(before.Host(), after.Host()):
		return errHostChanged
	case !bytes.Equal(before.Path(), after.Path()):
		return errPathChanged
	case bytes.Equal(before.RequestURI(), after.RequestURI()):
		return nil // no need to parse the queries
	case before.QueryArgs().String() != after.QueryArgs().String():
		return errQueryChanged
	}
	return nil
}
