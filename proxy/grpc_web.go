package proxy

import (
	"bytes"
	"encoding/base64"
	"errors"
	"io"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// translateGRPCWebRequest turns a gRPC-Web request into a gRPC request, unless an earlier attempt has done so.
func (f *forwardCall) translateGRPCWebRequest() {
	format := f.ex.GRPC
	out := &f.out
	if format == "" || format == grpc.Native || f.isTranslated {
		return
	}
	f.isTranslated = true
	out.AlwaysStream = true
	out.Header.SetContentType(string(grpc.Native) + strings.TrimPrefix(string(out.Header.ContentType()), string(format)))
	if format != grpc.WebText {
		return
	}
	if out.IsBodyStream() {
		out.SetBodyStream(base64.NewDecoder(base64.StdEncoding, out.BodyStream()), -1)
	} else if body, err := base64.StdEncoding.DecodeString(string(out.Body())); err == nil {
		// Otherwise the upstream rejects it.
		out.SetBodyRaw(body) // not a pooled copy, because an upload can outlast out
	}
}

// translateGRPCWebResponse turns a gRPC response into a gRPC-Web response, and leaves others as they are. It returns
// the body for the client. body is nil if the response has none.
func translateGRPCWebResponse(format grpc.Format, resp *fasthttp.Response, body transport.Body) transport.Body {
	rest, isGRPC := bytes.CutPrefix(resp.Header.ContentType(), []byte(grpc.Native))
	if !isGRPC {
		return body
	}
	resp.Header.SetContentType(string(format) + string(rest))
	if body == nil {
		format.SetStatusBody(resp)
		return nil
	}
	resp.Header.SetContentLength(-1) // the trailers follow
	return &grpcWebBody{Body: body, isText: format == grpc.WebText}
}

// grpcWebBody translates the body of a response to gRPC-Web.
type grpcWebBody struct {
	transport.Body
	isText   bool
	trailers fasthttp.ResponseHeader
	rest     []byte // translated, but not read yet
	ended    bool
}

// Read implements [io.Reader].
func (b *grpcWebBody) Read(p []byte) (int, error) {
	for len(b.rest) == 0 {
		if b.ended {
			return 0, io.EOF
		}
		part := make([]byte, len(p))
		n, err := b.Body.Read(part)
		part = part[:n]
		if errors.Is(err, io.EOF) {
			b.ended = true
			b.Body.CopyTrailers(&b.trailers)
			part = grpc.AppendTrailerMessage(part, &b.trailers, b.trailers.PeekTrailerKeys()...)
		} else if err != nil {
			return 0, err
		}
		b.rest = part
		if b.isText {
			b.rest = base64.StdEncoding.AppendEncode(nil, part)
		}
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

// CopyTrailers only sets the status, for logs and metrics. The header was sent long ago.
func (b *grpcWebBody) CopyTrailers(to *fasthttp.ResponseHeader) {
	to.SetBytesV("Grpc-Status", b.trailers.Peek("Grpc-Status"))
}
