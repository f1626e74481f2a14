package proxy

import (
	"bytes"
	"encoding/base64"
	"errors"
	"io"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

// translateGRPCWeb makes a request of gRPC-Web one of gRPC. It does nothing if an earlier attempt has done so.
func (ex *Exchange) translateGRPCWeb() {
	if ex.GRPC == "" || ex.GRPC == grpc.Native || ex.grpcWeb != "" {
		return
	}
	ex.grpcWeb = ex.GRPC
	h := &ex.outbound.Header
	h.SetContentType(string(grpc.Native) + strings.TrimPrefix(string(h.ContentType()), string(ex.GRPC)))
	if ex.GRPC == grpc.WebText {
		ex.decodeBody()
	}
}

func (ex *Exchange) decodeBody() {
	if ex.outbound.IsBodyStream() {
		body := ex.outbound.BodyStream()
		ex.outbound.SetBodyStream(borrowedBody{base64.NewDecoder(base64.StdEncoding, body), body}, -1)
		return
	}
	if body, err := base64.StdEncoding.DecodeString(string(ex.outbound.Body())); err == nil { // otherwise the upstream rejects it
		ex.outbound.SetBody(body)
	}
}

// grpcWebBody translates the body of a response to gRPC-Web.
type grpcWebBody struct {
	bodySource
	isText   bool
	trailers fasthttp.ResponseHeader
	rest     []byte // that was not read yet
	ended    bool
}

// Read implements [io.Reader].
func (b *grpcWebBody) Read(p []byte) (int, error) {
	for len(b.rest) == 0 {
		if b.ended {
			return 0, io.EOF
		}
		part := make([]byte, len(p))
		n, err := b.bodySource.Read(part)
		part = part[:n]
		if errors.Is(err, io.EOF) {
			b.ended = true
			b.bodySource.copyTrailers(&b.trailers)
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

// copyTrailers only sets the status, for logs and metrics. The header was sent long ago.
func (b *grpcWebBody) copyTrailers(to *fasthttp.ResponseHeader) {
	to.SetBytesV("Grpc-Status", b.trailers.Peek("Grpc-Status"))
}

// translateResponse makes a response of gRPC one of gRPC-Web, and leaves others as they are. body is nil if the response has none.
func (ex *Exchange) translateResponse(body bodySource) {
	h := &ex.Response.Header
	rest, isGRPC := bytes.CutPrefix(h.ContentType(), []byte(grpc.Native))
	if !isGRPC {
		if body != nil {
			setBody(ex, body)
		}
		return
	}
	h.SetContentType(string(ex.grpcWeb) + string(rest))
	if body != nil {
		h.SetContentLength(-1) // the trailers follow
		setBody(ex, &grpcWebBody{bodySource: body, isText: ex.grpcWeb == grpc.WebText})
		return
	}
	ex.grpcWeb.SetStatusBody(ex.Response)
}
