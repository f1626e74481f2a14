package virtual

import (
	"io"
	"net/http"
)

// These are the beginnings of requests. More header lines can follow, and the empty line must.
const (
	getStart  = "GET /x HTTP/1.1\r\nHost: a\r\n"
	postStart = "POST /x HTTP/1.1\r\nHost: a\r\n"
)

// getRequest and webSocketRequest are complete requests.
const (
	getRequest       = getStart + "\r\n"
	webSocketRequest = getStart + "Connection: Upgrade\r\nUpgrade: websocket\r\n" +
		"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)

// respondOK is an upstream that responds with 200 at once, without reading the request.
func respondOK(http.ResponseWriter, *http.Request) {}

// discardBody is an upstream that reads the whole request, and responds with 200.
func discardBody(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) }

// hang is an upstream that never responds.
func hang(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }

// echoWebSocket is an upstream that accepts a WebSocket and sends back every byte.
func echoWebSocket(w http.ResponseWriter, _ *http.Request) {
	conn, rw, _ := http.NewResponseController(w).Hijack()
	defer conn.Close()

	_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
	_, _ = io.Copy(conn, rw)
}
