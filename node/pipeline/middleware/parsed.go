package middleware

import (
	"bytes"
	"mime/multipart"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// fasthttp parses all fields of a query or a form as soon as a middleware reads one. A field can be as short as "a&",
// so the result can be far larger than the request. These constants estimate its memory, in bytes.
const (
	bytesPerField = 100 // a parameter, a cookie, a field of a form, or a header line of a part
	bytesPerFile  = 1000

	// freeParsedBytes need no reservation, so that ordinary requests are served even if the buffers are exhausted.
	freeParsedBytes = 20 << 10
)

// reserveParsed reserves memory for fields that a middleware may parse. That must happen in advance, because the
// gateway does not see whether it does.
func (call *Call) reserveParsed(size int) error {
	if size <= freeParsedBytes {
		return nil
	}
	return call.req.Gateway.ReserveRequest(size)
}

// parsedHeaderSize estimates the memory for the URL of a request, the parameters of its query, and its cookies.
func parsedHeaderSize(req *Request) int {
	const copies = 6 // in the header, the URI and Fiber's context, as it was sent and normalized

	length := len(req.Client.Host) + len(req.Path) + len(req.Query)
	parameters := strings.Count(req.Query, "&")
	cookies := bytes.Count(header.Cookies(&req.HTTP.Request.Header), []byte(";"))

	return copies*length + bytesPerField*(parameters+cookies)
}

// parsedFormSize estimates the memory for the fields of a body. It returns 0 if the body is not a form.
func parsedFormSize(h *fasthttp.RequestHeader, body []byte) (size int) {
	if bytes.HasPrefix(bytes.ToLower(h.ContentType()), []byte("application/x-www-form-urlencoded")) {
		return bytesPerField * bytes.Count(body, []byte("&"))
	}

	boundary := h.MultipartFormBoundary()
	if len(boundary) == 0 {
		return 0
	}

	const maxParts = 1000 // package multipart refuses a form with more
	reader := multipart.NewReader(bytes.NewReader(body), string(boundary))
	for range maxParts {
		part, err := reader.NextRawPart()
		if err != nil {
			break // the form has ended, or the middleware cannot parse it either
		}

		if part.FileName() != "" {
			size += bytesPerFile
		}
		for _, lines := range part.Header {
			size += bytesPerField * len(lines)
		}
	}
	return size
}
