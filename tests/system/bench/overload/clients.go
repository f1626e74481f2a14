//go:build linux

package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// patience is the time after which a client gives up.
const patience = time.Second

// requestHead returns a request of a user with an address of its own, without the empty line at its end.
func requestHead(tb testing.TB, method, path string, user int) string {
	return fmt.Sprintf("%s %s HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 10.0.%d.%d\r\nAuthorization: Bearer %s\r\n",
		method, path, user/256, user%256, harness.Token(tb, fmt.Sprint("user-", user)))
}

// client sends requests to one node, over as many connections as it takes. benchenv.Load cannot overload an upstream:
// it has 64 connections, and never gives up.
type client struct {
	addr string
	idle chan net.Conn
}

// get returns the status of the response, or 0 if there is none by the deadline. An error means that the node is down.
func (c *client) get(head string, deadline time.Time) (status int, err error) {
	for {
		var conn net.Conn
		select {
		case conn = <-c.idle:
		default:
			if conn, err = net.DialTimeout("tcp", c.addr, patience); err != nil {
				return 0, err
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
				return 0, nil
			}
			continue // the node has closed the connection
		}
		select {
		case c.idle <- conn:
		default:
			conn.Close()
		}
		return resp.StatusCode, nil
	}
}

func (c *client) close() {
	for len(c.idle) > 0 {
		(<-c.idle).Close()
	}
}

// The slow client has 40 requests in progress, which is more than twice the limit that the upstream needs.
const (
	attackPath     = "/api/slow"
	attackInterval = 100 * time.Millisecond
	attackLength   = 4 * time.Second // of a request; below the timeouts of the gateway
)

// attack is the request of a slow client.
type attack struct {
	name, method string
	tail         string                              // follows the common headers
	transfer     func(net.Conn, []byte) (int, error) // continues with 4 KiB/s
}

var (
	slowUploads = attack{
		"slow uploads", http.MethodPost, "Content-Length: 1000000\r\n\r\n" + strings.Repeat("x", 20_000), net.Conn.Write,
	}
	slowDownloads = attack{"slow downloads", http.MethodGet, "Accept: video/mp4\r\n\r\n", net.Conn.Read}
	slowEvents    = attack{
		"slow readers of events", http.MethodPost, "Accept: text/event-stream\r\nContent-Length: 0\r\n\r\n", net.Conn.Read,
	}
)

func (a *attack) send(ctx context.Context, addr, head string) {
	// With the large segments of loopback, the kernel would buffer megabytes, and filling them takes all of the CPU.
	dialer := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1400)
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 4096)
		})
	}}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(attackLength))
	_, err = io.WriteString(conn, head+a.tail)
	for part := make([]byte, 1024); err == nil && harness.Sleep(ctx, time.Second/4); {
		_, err = a.transfer(conn, part)
	}
}
