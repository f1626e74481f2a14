package proxy

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// The result is what a route with a cache logs, and charges with cost_from: bytes. A client must not get the beginning of a part for free.
func TestSpliceCountsAPartThatBreaksOff(t *testing.T) {
	t.Parallel()
	upstream := startTestServer(t, always(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", minSpliced, strings.Repeat("x", minSpliced))))
	ex := newExchange(t, get("/"))
	forward(t, newTestBackends(t, Options{}).Upstream(configFor(upstream.url)), ex)
	defer ex.Response.CloseBodyStream()

	client, toClient, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	raw, _ := toClient.SyscallConn()
	_ = raw.Control(func(fd uintptr) { _, _ = unix.FcntlInt(fd, unix.F_SETPIPE_SZ, 2*os.Getpagesize()) }) // the second part does not fit
	writeWithoutWaiting := func(try func(uintptr) bool) (err error) {
		_ = raw.Control(func(fd uintptr) {
			if !try(fd) {
				err = os.ErrDeadlineExceeded
			}
		})
		return err
	}
	body := ex.Response.BodyStream().(*responseBody).spliceable().(*splicedBody)
	sent, err := body.SpliceTo(writeWithoutWaiting, minSpliced)
	_ = toClient.Close()
	if received, _ := io.Copy(io.Discard, client); sent != received || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %d bytes and %v, want the %d bytes that the client has received, and a timeout", sent, err, received)
	}
}
