package echoserver

import (
	"bytes"
	"net/http"
	"testing"

	"github.com/coder/websocket"
)

// dial opens a WebSocket as a page of another site does.
func dial(t *testing.T) *websocket.Conn {
	t.Helper()
	_, web := startEcho(t)
	options := &websocket.DialOptions{
		HTTPClient: web.Client(),
		HTTPHeader: http.Header{"Origin": {"https://shop.example.com"}},
	}
	conn, _, err := websocket.Dial(t.Context(), web.URL+"/ws", options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.CloseNow() })
	conn.SetReadLimit(-1)
	return conn
}

func TestWebSocketEcho(t *testing.T) {
	t.Parallel()
	conn := dial(t)
	exchange := func(kind websocket.MessageType, message []byte) {
		t.Helper()
		if err := conn.Write(t.Context(), kind, message); err != nil {
			t.Fatal(err)
		}
		gotKind, got, err := conn.Read(t.Context())
		if err != nil || gotKind != kind || !bytes.Equal(got, message) {
			t.Errorf("got %v with %d bytes and %v, want %v with the %d bytes back",
				gotKind, len(got), err, kind, len(message))
		}
	}

	exchange(websocket.MessageText, []byte("hello"))
	exchange(websocket.MessageBinary, nil)
	exchange(websocket.MessageBinary, bytes.Repeat([]byte{8}, 70_000)) // more than a 16-bit length

	if err := conn.Close(websocket.StatusNormalClosure, ""); err != nil {
		t.Errorf("the closing handshake failed: %v", err)
	}
}

func TestWebSocketMessagesAreLimited(t *testing.T) {
	t.Parallel()
	conn := dial(t)

	_ = conn.Write(t.Context(), websocket.MessageBinary, make([]byte, maxBody+1)) // the server may already have closed

	if _, _, err := conn.Read(t.Context()); websocket.CloseStatus(err) != websocket.StatusMessageTooBig {
		t.Errorf("got %v, want the status %v", err, websocket.StatusMessageTooBig)
	}
}

func TestWebSocketNeedsUpgrade(t *testing.T) {
	t.Parallel()
	_, web := startEcho(t)
	if resp, _ := send(t, "GET", web.URL+"/ws", ""); resp.StatusCode != 426 {
		t.Errorf("got status %d, want 426", resp.StatusCode)
	}
}
