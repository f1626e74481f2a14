package framing

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"path"
	"strings"
	"sync"
	"testing"
)

// answer is a kind of response. A request names it in its query.
type answer string

const (
	small           answer = "small"
	large           answer = "large" // above the 64 KiB that the gateway buffers
	inChunks        answer = "chunked"
	untilClose      answer = "until-close"
	earlyHints      answer = "103"
	noContent       answer = "204"
	notModified     answer = "304"
	switchProtocols answer = "101" // and then an echo of messageSize bytes
	cutSmall        answer = "cut-small"
	cutLarge        answer = "cut-large"
	cutChunked      answer = "cut-chunked"
)

var answers = []answer{
	small, large, inChunks, untilClose, earlyHints, noContent, notModified, switchProtocols,
	cutSmall, cutLarge, cutChunked,
}

const messageSize = 100

// content returns the status and the whole body of an answer to the request with this ID.
func (a answer) content(id string) (status int, body string) {
	line := "HTTP/1.1 200 for " + id + "\r\n\r\n"
	switch a {
	case switchProtocols:
		return http.StatusSwitchingProtocols, ""
	case noContent:
		return http.StatusNoContent, ""
	case notModified:
		return http.StatusNotModified, ""
	case large, cutLarge:
		return http.StatusOK, strings.Repeat(line, 70_000/len(line))
	case inChunks, untilClose, cutChunked:
		return http.StatusOK, strings.Repeat(line, 300)
	default:
		return http.StatusOK, line
	}
}

// text returns the response as the upstream sends it, and whether the upstream then closes the connection.
func (a answer) text(id, method string) (text string, closes bool) {
	status, body := a.content(id)
	header := fmt.Sprintf("HTTP/1.1 %d %s\r\n", status, http.StatusText(status))

	switch a {
	case switchProtocols:
		header += "Connection: Upgrade\r\nUpgrade: websocket\r\n"
	case noContent:
	case notModified:
		header += "Content-Length: 10\r\n"
	case untilClose:
		header += "Connection: close\r\n"
	case inChunks, cutChunked:
		header += "Transfer-Encoding: chunked\r\n"
		body = fmt.Sprintf("1\r\n%s\r\n%x\r\n%s\r\n0\r\n\r\n", body[:1], len(body)-1, body[1:])
	default:
		header += fmt.Sprintf("Content-Length: %d\r\n", len(body))
	}
	if a == earlyHints {
		header = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n" + header
	}

	switch {
	case method == "HEAD":
		return header + "\r\n", a == untilClose
	case a == cutSmall, a == cutLarge, a == cutChunked:
		return header + "\r\n" + body[:len(body)-10], true
	default:
		return header + "\r\n" + body, a == untilClose
	}
}

// arrival is a request that has reached the upstream.
type arrival struct {
	*http.Request
	id         string
	body       string
	isComplete bool
}

// upstream is a server that parses requests with net/http, and records them.
type upstream struct {
	t        *testing.T
	listener net.Listener
	running  sync.WaitGroup

	mu       sync.Mutex
	arrivals []arrival
}

func startUpstream(t *testing.T) *upstream {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	u := &upstream{t: t, listener: listener}
	u.running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			u.running.Go(func() { u.serve(conn) })
		}
	})
	t.Cleanup(u.stop)
	return u
}

// stop returns when the gateway has closed all connections.
func (u *upstream) stop() {
	_ = u.listener.Close()
	u.running.Wait()
}

func (u *upstream) serve(conn net.Conn) {
	defer conn.Close()
	reader := bufio.NewReader(conn)

	for {
		r, err := http.ReadRequest(reader)
		if err != nil {
			u.checkIsEnd(err)
			return
		}
		body, err := io.ReadAll(r.Body)
		id := path.Base(r.URL.Path)

		u.mu.Lock()
		u.arrivals = append(u.arrivals, arrival{Request: r, id: id, body: string(body), isComplete: err == nil})
		u.mu.Unlock()
		if err != nil {
			u.checkIsEnd(err)
			return
		}

		kind := answer(r.URL.RawQuery)
		text, closes := kind.text(id, r.Method)
		_, _ = io.WriteString(conn, text) // the client notices a failure
		if kind == switchProtocols {
			_, _ = io.CopyN(conn, reader, messageSize)
			return
		}
		if closes || r.Close {
			return
		}
	}
}

// checkIsEnd fails the test unless err only says that the gateway has closed the connection.
func (u *upstream) checkIsEnd(err error) {
	if !isEnd(err) {
		u.t.Errorf("the upstream got a malformed request: %v", err)
	}
}
