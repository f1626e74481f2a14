package echoserver

import (
	"io"
	"net/http"
	"strings"
)

// Protocols returns the value for [http.Server.Protocols]: HTTP/1.1, and HTTP/2 without TLS (h2c), which gRPC needs.
func Protocols() *http.Protocols {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	return protocols
}

func isGRPC(r *http.Request) bool {
	return r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
}

// echoMessages responds to a gRPC call of any service and method by sending each message back as soon as it arrives.
// Requests and responses have the same framing, so it only has to copy the bytes.
func echoMessages(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/grpc")
	w.Header().Set("Trailer", "Grpc-Status")

	stream := http.NewResponseController(w)
	buffer := make([]byte, 16<<10)
	for {
		n, err := r.Body.Read(buffer)
		if n > 0 {
			_, _ = w.Write(buffer[:n])
			_ = stream.Flush() // fails if the client has given up, and then Read does too
		}

		if err == io.EOF {
			w.Header().Set("Grpc-Status", "0") // OK
			return
		}
		if err != nil {
			return
		}
	}
}
