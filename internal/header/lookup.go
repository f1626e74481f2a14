package header

import "github.com/valyala/fasthttp"

// fasthttp normalizes each name when it reads a header, and again in each Peek. The functions in this file skip the
// second time, so their names must be canonical: only the first letter and each letter after a hyphen are upper case,
// as in X-Request-Id and Te. For a name from the configuration, use Peek.

// Get returns the first value of a request's field with a canonical name. It is empty if there is none.
func Get(h *fasthttp.RequestHeader, name string) []byte { return h.PeekCanonical([]byte(name)) }

// OfResponse is like [Get] for a response.
func OfResponse(h *fasthttp.ResponseHeader, name string) []byte { return h.PeekCanonical([]byte(name)) }

// Values returns all values of a request's field with a canonical name. They are valid until the next call for h.
func Values(h *fasthttp.RequestHeader, name string) [][]byte {
	wasDisabled := h.DisableNormalizing()
	values := h.PeekAll(name)
	if !wasDisabled {
		h.EnableNormalizing()
	}
	return values
}
