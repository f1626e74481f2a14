package grpc

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"fmt"

	"github.com/valyala/fasthttp"
)

// trailerFlag is the first byte of a gRPC-Web message that holds the trailers instead of data.
const trailerFlag = 0x80

// AppendTrailerMessage appends the named fields of h as a gRPC-Web trailer message.
func AppendTrailerMessage(to []byte, h *fasthttp.ResponseHeader, names ...[]byte) []byte {
	var text []byte
	for _, name := range names {
		for _, value := range h.PeekAll(string(name)) {
			text = fmt.Appendf(text, "%s: %s\r\n", bytes.ToLower(name), value)
		}
	}

	to = append(to, trailerFlag)
	to = binary.BigEndian.AppendUint32(to, uint32(len(text)))
	return append(to, text...)
}

// SetStatusBody is for a gRPC-Web response that has its gRPC status in the header and no body. It sets the body to a
// trailer message with the same status, because scripts in browsers may not be able to read those headers.
func (f Format) SetStatusBody(resp *fasthttp.Response) {
	message := AppendTrailerMessage(nil, &resp.Header,
		[]byte("Grpc-Status"), []byte("Grpc-Message"), []byte("Grpc-Status-Details-Bin"))
	if f == WebText {
		message = base64.StdEncoding.AppendEncode(nil, message)
	}
	resp.SetBodyRaw(message)
}
