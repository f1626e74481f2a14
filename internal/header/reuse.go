package header

import (
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/footprint"
)

// maxReusedBytes is how much memory a message may keep for its next use, apart from its body. A browser's request with
// 4 kB of cookies needs about half of it, so ordinary traffic allocates nothing.
//
// fasthttp's Reset keeps the longest name and value that it has ever seen at each position of the fields, cookies,
// trailers and arguments. So a client that moves one long field through all positions makes a message grow to
// megabytes, although each request is small. Every message that is reused must therefore be trimmed.
const maxReusedBytes = 32 << 10

//nolint:gochecknoglobals // constants
var (
	requestBytes  = footprint.Func[fasthttp.Request]()
	responseBytes = footprint.Func[fasthttp.ResponseHeader]()
)

// MemoryOf returns how many bytes of memory a response header holds. With many short fields, that is far more than its
// length.
func MemoryOf(h *fasthttp.ResponseHeader) int { return responseBytes(h) }

// TrimRequest drops the header, the URI and the arguments of a request if they have grown too large to be reused. Call
// it once they are no longer needed.
func TrimRequest(r *fasthttp.Request) {
	if requestBytes(r) <= maxReusedBytes {
		return
	}

	r.Header = fasthttp.RequestHeader{} // first, so that the two methods below find nothing to parse
	*r.URI() = fasthttp.URI{}
	*r.PostArgs() = fasthttp.Args{}
}

// TrimResponse is like [TrimRequest] for the header and the trailers of a response.
func TrimResponse(r *fasthttp.Response) {
	if responseBytes(&r.Header) > maxReusedBytes {
		r.Header = fasthttp.ResponseHeader{}
	}
}

// ReleaseRequest trims a request from [fasthttp.AcquireRequest], and returns it to the pool.
func ReleaseRequest(r *fasthttp.Request) {
	TrimRequest(r)
	fasthttp.ReleaseRequest(r)
}

// ReleaseResponse trims a response from [fasthttp.AcquireResponse], and returns it to the pool.
func ReleaseResponse(r *fasthttp.Response) {
	TrimResponse(r)
	fasthttp.ReleaseResponse(r)
}
