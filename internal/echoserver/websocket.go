package echoserver

import (
	"net/http"

	"github.com/coder/websocket"
)

// serveWebSocket sends every text and binary message back, until the client closes the connection.
func serveWebSocket(w http.ResponseWriter, r *http.Request) {
	// Behind a gateway, Host is not the name that the browser has used, so every Origin is accepted.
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
