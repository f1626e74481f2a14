package echoserver

import (
	"net/http"

	"github.com/coder/websocket"
)

// serveWebSocket sends every text and binary message back, until the client closes the connection.
func serveWebSocket(w http.ResponseWriter, r *http.Request) {
	// Accept every Origin. By default it must match the Host header, but a gateway replaces the Host that the browser
	// sent.
	conn, err := websocket.Accept(w, r, &websocket.AcceptOptions{OriginPatterns: []string{"*"}})
	if err != nil {
		return // Accept has sent the error to the client
	}
	defer func() { _ = conn.CloseNow() }()
	conn.SetReadLimit(maxBody)

	for {
		kind, message, err := conn.Read(r.Context())
		if err != nil {
			return
		}
		if err := conn.Write(r.Context(), kind, message); err != nil {
			return
		}
	}
}
