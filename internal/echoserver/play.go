package echoserver

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"
)

// halfCloseTimeout is how long a half-closed connection waits for the client to close its side.
const halfCloseTimeout = 3 * time.Second

// sendRaw hijacks the connection and writes text to it, bypassing net/http. It then calls closeConn, which decides how
// the connection is closed.
func sendRaw(w http.ResponseWriter, text string, closeConn func(net.Conn) error) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		writeError(w, http.StatusInternalServerError, errors.New("this connection cannot be hijacked"))
		return
	}

	_, _ = io.WriteString(conn, text)
	_ = closeConn(conn) // the client may have closed it already
}

// reset closes the connection with a TCP reset, so that the client gets ECONNRESET instead of EOF.
func reset(conn net.Conn) error {
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	return conn.Close()
}

// halfClose closes the sending direction of the connection, so that the client reads EOF. It keeps reading until the
// client closes the connection or halfCloseTimeout has passed.
func halfClose(conn net.Conn) error {
	defer conn.Close()

	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.CloseWrite()
	}

	_ = conn.SetReadDeadline(time.Now().Add(halfCloseTimeout))
	_, err := io.Copy(io.Discard, conn)
	return err
}

// stream sends server-sent events until all are sent or the client disconnects.
func (s *Server) stream(w http.ResponseWriter, r *http.Request, p plan) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-cache")
	w.WriteHeader(p.responseStatus())

	out := http.NewResponseController(w)
	for i := range p.events {
		if i > 0 && !wait(r, p.every) {
			return
		}

		_, err := fmt.Fprintf(w, "id: %d\ndata: {\"name\":%q,\"n\":%d}\n\n", i+1, s.name, i+1)
		if err != nil {
			return
		}
		if err := out.Flush(); err != nil {
			return
		}
	}
}

// writeSize responds with size bytes of filler. It repeats one block, so that a large response needs little memory.
func writeSize(w http.ResponseWriter, status, size int) {
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.Itoa(size))
	w.WriteHeader(status)

	block := bytes.Repeat([]byte("0123456789abcdef"), 2048)
	for remaining := size; remaining > 0; {
		sent, err := w.Write(block[:min(remaining, len(block))])
		if err != nil {
			return
		}
		remaining -= sent
	}
}
