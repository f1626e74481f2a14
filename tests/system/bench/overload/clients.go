//go:build linux

package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// defaultPatience is the time after which a client gives up.
const defaultPatience = time.Second

// requestHead returns a request of a user with an address of its own, without the empty line at its end.
func requestHead(tb testing.TB, path string, user int) string {
	return fmt.Sprintf("GET %s HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 10.0.%d.%d\r\nAuthorization: Bearer %s\r\n",
		path, user/256, user%256, harness.Token(tb, fmt.Sprint("user-", user)))
}

// client sends requests to one node, over as many connections as it takes. benchenv.Load cannot overload an upstream:
// it has 64 connections, and never gives up.
type client struct {
	addr string
	idle chan net.Conn
}

// get returns the status of the response, or 0 if there is none by the deadline.
func (c *client) get(head string, deadline time.Time) (status int) {
	for {
		var conn net.Conn
		select {
		case conn = <-c.idle:
		default:
			var err error
			conn, err = net.DialTimeout("tcp", c.addr, defaultPatience)
			if err != nil {
				return 0
			}
		}
		_ = conn.SetDeadline(deadline)
		_, _ = io.WriteString(conn, head+"\r\n") // if that fails, so does the read
		resp, err := http.ReadResponse(bufio.NewReaderSize(conn, 1024), nil)
		if err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
		}
		if err != nil {
			conn.Close()
			if os.IsTimeout(err) {
				return 0
			}
			continue // the node has closed the connection
		}
		select {
		case c.idle <- conn:
		default:
			conn.Close()
		}
		return resp.StatusCode
	}
}

func (c *client) close() {
	for len(c.idle) > 0 {
		(<-c.idle).Close()
	}
}
