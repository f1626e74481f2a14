package server

import (
	"bufio"
	"io"
	"net/http"
	"testing"
	"time"
)

// The deadline for parking stays in place while requests arrive in one piece. It must not cut off one that does not.
func TestLaterRequestGetsTheWholeReadTimeout(t *testing.T) {
	t.Parallel()

	f := func(name, start, rest string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conn := dial(t, startServer(t, defaultOptions).Addr())
			r := bufio.NewReader(conn)
			expectServed(t, conn, r)

			io.WriteString(conn, start)
			time.Sleep(parkAfter + 2*parkMargin)
			io.WriteString(conn, rest)

			if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != 200 {
				t.Errorf("got %v and %v, want status 200", resp, err)
			}
		})
	}

	f("a pause in the header", "GET / HTTP/1.1\r\nHo", "st: a\r\n\r\n")
	f("a pause in the body", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\na", "b")
}
