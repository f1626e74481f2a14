package grpc

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"fmt"

	"github.com/valyala/fasthttp"
)

// trailerFlag is the first byte of the message with the trailers.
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

// SetStatusBody sets the body of a gRPC-Web response to a trailer message that repeats the status from its header.
// Browsers may not be able to read the status in the header.
func (f Format) SetStatusBody(resp *fasthttp.Response) {
	message := AppendTrailerMessage(nil, &resp.Header,
		[]byte("Grpc-Status"), []byte("Grpc-Message"), []byte("Grpc-Status-Details-Bin"))
	if f == WebText {
		message = base64.StdEncoding.AppendEncode(nil, message)
	}
	resp.SetBodyRaw(message)
}
