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
	if format == "" || format == grpc.Native || f.isTranslated {
		return
	}
	f.isTranslated = true

	out := &f.out
	out.AlwaysStream = true
	out.Header.SetContentType(string(grpc.Native) +
		strings.TrimPrefix(string(out.Header.ContentType()), string(format))) // keeps a suffix such as "+proto"

	// Only the text format needs a different body, because it is encoded in base64.
	if format != grpc.WebText {
		return
	}
	if out.IsBodyStream() {
		out.SetBodyStream(base64.NewDecoder(base64.StdEncoding, out.BodyStream()), -1)
		return
	}

	body, err := base64.StdEncoding.DecodeString(string(out.Body()))
	if err != nil {
		return // send the body as it is, and let the upstream reject it
	}
	// Use SetBodyRaw, because SetBody would copy the body to a pooled buffer. That buffer is reused once Forward
	// releases out, and an HTTP/2 upload may still be reading it then.
	out.SetBodyRaw(body)
}

// restoreGRPCWebRequest undoes the translation of an earlier attempt, because an HTTP/1.1 upstream needs the original.
func (f *forwardCall) restoreGRPCWebRequest() {
	if !f.isTranslated {
		return
	}
	f.isTranslated = false

	out := &f.out
	out.AlwaysStream = false
	suffix := strings.TrimPrefix(string(out.Header.ContentType()), string(grpc.Native))
	out.Header.SetContentType(string(f.ex.GRPC) + suffix)
	setBody(out, f.ex.Request)
}

// translateGRPCWebResponse turns a gRPC response into a gRPC-Web response, and leaves other responses unchanged. It
// returns the body for the client. The body argument is nil if the response has no body.
func translateGRPCWebResponse(format grpc.Format, resp *fasthttp.Response, body transport.Body) transport.Body {
	suffix, isGRPC := bytes.CutPrefix(resp.Header.ContentType(), []byte(grpc.Native))
	if !isGRPC {
		return body
	}
	resp.Header.SetContentType(string(format) + string(suffix))

	if body == nil {
		format.SetStatusBody(resp)
		return nil
	}

	resp.Header.SetContentLength(-1) // the length is unknown, because the trailers become part of the body
	return &grpcWebBody{Body: body, isText: format == grpc.WebText}
}

// grpcWebBody translates a response body to gRPC-Web. It appends the trailers as a last message, and encodes everything
// in base64 if isText is set.
type grpcWebBody struct {
	transport.Body
	isText   bool
	trailers fasthttp.ResponseHeader
	pending  []byte // translated, but not read yet
	sawEOF   bool
}

// Read implements [io.Reader].
func (b *grpcWebBody) Read(p []byte) (int, error) {
	for len(b.pending) == 0 {
		if b.sawEOF {
			return 0, io.EOF
		}

		part := make([]byte, len(p))
		n, err := b.Body.Read(part)
		part = part[:n]
		if errors.Is(err, io.EOF) {
			b.sawEOF = true
			b.Body.CopyTrailers(&b.trailers)
			part = grpc.AppendTrailerMessage(part, &b.trailers, b.trailers.PeekTrailerKeys()...)
		} else if err != nil {
			return 0, err
		}

		b.pending = part
		if b.isText {
			b.pending = base64.StdEncoding.AppendEncode(nil, part)
		}
	}

	n := copy(p, b.pending)
	b.pending = b.pending[n:]
	return n, nil
}

// CopyTrailers copies only Grpc-Status to the response header, where logs and metrics look for it. The copy does not
// reach the client, because the header has already been sent. The client receives the trailers in the body.
func (b *grpcWebBody) CopyTrailers(to *fasthttp.ResponseHeader) {
	to.SetBytesV("Grpc-Status", b.trailers.Peek("Grpc-Status"))
}
