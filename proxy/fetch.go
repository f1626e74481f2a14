package proxy

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"slices"

	"github.com/valyala/fasthttp"
)

// Fetch returns the body of a resource that the gateway itself needs from the upstream. The status must be 200.
//
// As for a health check, target is the whole path and query on the server, and the request has the TLS settings and
// request_headers of the route. host is for preserve_host, and can be empty. A bad response does not count for the
// circuit breaker, because it says little about the requests of clients.
func (f *Forwarder) Fetch(ctx context.Context, host string, target *url.URL, maxBytes int) ([]byte, error) {
	own := &Forwarder{
		config:          f.config,
		upstreams:       slices.Clone(f.upstreams),
		hasBackups:      f.hasBackups,
		timeout:         f.timeout,
		hasWeights:      f.hasWeights,
		headers:         f.headers,
		now:             f.now,
		rand:            f.rand,
		ignoresFailures: true,
	}
	own.config.StripPrefix = ""
	own.turns.Store(f.turns.Load())
	own.cachedCandidates.Store(&candidateSet{})
	for i := range own.upstreams {
		own.upstreams[i].url.base = ""
		own.upstreams[i].rotation = &rotation{}
	}
	resp := &fasthttp.Response{}
	ex := &Exchange{Request: &fasthttp.Request{}, Response: resp, Host: host, Path: target.EscapedPath()}
	if target.RawQuery != "" {
		ex.Query = "?" + target.RawQuery
	}
	_, err := own.Forward(ctx, ex)
	if err != nil {
		return nil, err
	}
	defer resp.CloseBodyStream() //nolint:errcheck // everything needed was read
	var body []byte
	switch {
	case resp.StatusCode() != fasthttp.StatusOK:
		return nil, fmt.Errorf("the status must be 200, got %d", resp.StatusCode())
	case resp.IsBodyStream():
		body, err = io.ReadAll(io.LimitReader(resp.BodyStream(), int64(maxBytes)+1))
	default:
		body = resp.Body()
	}
	if len(body) > maxBytes {
		return nil, fmt.Errorf("the body must have at most %d bytes", maxBytes)
	}
	return body, err
}

// BasePath returns the path in the URL of the first upstream, without a trailing slash.
func (f *Forwarder) BasePath() string { return f.upstreams[0].url.base }
