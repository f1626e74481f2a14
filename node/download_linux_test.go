package node_test

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

// The kernel copies the downloads of these tests.

const (
	downloadSize    = 2<<20 + 1
	downloadRequest = "GET /open/file HTTP/1.1\r\nHost: a\r\n\r\n"
)

func beginDownload(t *testing.T, r *bufio.Reader) *http.Response {
	t.Helper()
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

func TestDownloadsKeepBothConnections(t *testing.T) {
	t.Parallel()
	n, upstream := start(t, streamRoutes)
	file := make([]byte, downloadSize)
	rand.Read(file)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(downloadSize))
		w.Header().Set("X-Connection", r.RemoteAddr)
		w.Write(file)
	})
	_, r := dial(t, n, strings.Repeat(downloadRequest, 3))
	connections := map[string]bool{}
	for range 3 {
		resp := beginDownload(t, r)
		connections[resp.Header.Get("X-Connection")] = true
		if got, err := io.ReadAll(resp.Body); err != nil || !bytes.Equal(got, file) {
			t.Fatalf("got %d bytes and %v, want the file", len(got), err)
		}
	}
	if len(connections) != 1 {
		t.Errorf("%d connections to the upstream, want 1", len(connections))
	}
	testutil.Eventually(t, "the log has the size", func() bool { return n.Log.Line(fmt.Sprintf(`"bytes_out":%d}`, downloadSize)) != "" })
}

func TestDownloadBreaksOff(t *testing.T) {
	t.Parallel()
	f := func(cause string, idleTimeoutMS int, end func(*http.Request)) {
		t.Helper()
		n, upstream := start(t, fmt.Sprintf(`routes: [{path: "/open/*", upstream: "${UPSTREAM}", idle_timeout_ms: %d}]`, idleTimeoutMS))
		upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", fmt.Sprint(downloadSize))
			w.Write(make([]byte, downloadSize/2))
			end(r)
		})
		_, r := dial(t, n, downloadRequest)
		if _, err := io.Copy(io.Discard, beginDownload(t, r).Body); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("%s: got %v, want an incomplete body", cause, err)
		}
		testutil.Eventually(t, "the log says "+cause, func() bool { return n.Log.Line("response broke off", cause) != "" })
	}
	f("unexpected EOF", 60_000, func(*http.Request) {})
	f("timeout", 100, func(r *http.Request) { <-r.Context().Done() })
}

// The kernel does not splice beyond a byte of TCP urgent data. That byte is no part of the body.
func TestDownloadWithUrgentData(t *testing.T) {
	t.Parallel()
	n, upstream := start(t, streamRoutes)
	file := make([]byte, downloadSize)
	rand.Read(file)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		c, _, _ := http.NewResponseController(w).Hijack()
		defer c.Close()
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", downloadSize, file[:downloadSize-100])
		raw, _ := c.(syscall.Conn).SyscallConn()
		raw.Write(func(socket uintptr) bool {
			return !errors.Is(syscall.Sendto(int(socket), []byte("!"), syscall.MSG_OOB, nil), syscall.EAGAIN)
		})
		c.Write(file[downloadSize-100:])
	})
	_, r := dial(t, n, downloadRequest)
	if got, err := io.ReadAll(beginDownload(t, r).Body); err != nil || !bytes.Equal(got, file) {
		t.Errorf("got %d bytes and %v, want the file", len(got), err)
	}
}

func TestDownloadEndsIfClientDoesNotRead(t *testing.T) {
	t.Parallel()
	n, upstream := start(t, streamRoutes, "write_timeout_ms: 100")
	ended := make(chan error, 1)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(1<<30))
		_, err := io.Copy(w, &measuredBody{size: 1 << 30})
		ended <- err
	})
	dial(t, n, downloadRequest)
	testutil.Eventually(t, "the download ends", func() bool { return len(ended) > 0 })
	if <-ended == nil {
		t.Error("the upstream could send everything")
	}
	testutil.Eventually(t, "the log names the setting", func() bool { return n.Log.Line("response is incomplete", "write_timeout_ms") != "" })
}

// openPipes returns the number of pipes of which this process has both ends.
func openPipes() (pipes int) {
	files, _ := filepath.Glob("/proc/self/fd/*")
	ends := map[string]int{}
	for _, file := range files {
		name, _ := os.Readlink(file)
		if ends[name]++; strings.HasPrefix(name, "pipe:") && ends[name] == 2 {
			pipes++
		}
	}
	return pipes
}

// It is not parallel, because it counts file descriptors.
func TestSlowDownloadsUseFewPipes(t *testing.T) {
	const downloads, maxPipes = 40, 32
	n, upstream := start(t, streamRoutes, "write_timeout_ms: 60000")
	resume := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(downloadSize))
		w.Write([]byte("x"))
		http.NewResponseController(w).Flush()
		<-resume
		w.Write(make([]byte, downloadSize-1))
	})
	before := openPipes()
	var bodies []io.Reader
	for range downloads {
		_, r := dial(t, n, downloadRequest)
		body := beginDownload(t, r).Body
		body.Read(make([]byte, 1))
		bodies = append(bodies, body)
	}
	if got := openPipes() - before; got <= 0 || got > maxPipes {
		t.Errorf("%d pipes, want 1 to %d", got, maxPipes)
	}
	close(resume)
	for _, body := range bodies {
		if _, err := io.Copy(io.Discard, body); err != nil {
			t.Error(err)
		}
	}
	testutil.Eventually(t, "the pipes are closed", func() bool { return openPipes() <= before })
}
