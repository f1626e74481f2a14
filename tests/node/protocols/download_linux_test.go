package protocols

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/go-api-gateway-pro/gateway/internal/splice"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The downloads in these tests are streamed, because they are larger than the 64 KiB that the gateway buffers.

const (
	downloadSize    = 2<<20 + 1
	downloadRequest = "GET /open/file HTTP/1.1\r\nHost: a\r\n\r\n"
)

// After a streamed body, the gateway must be exactly at its end on both connections. So three pipelined downloads
// arrive intact, over one connection to the upstream.
func TestDownloadsKeepBothConnections(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	file := make([]byte, downloadSize)
	rand.Read(file)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(downloadSize))
		w.Header().Set("X-Connection", r.RemoteAddr)
		w.Write(file)
	})

	_, r := nodetest.Dial(t, node, strings.Repeat(downloadRequest, 3))

	upstreamConns := map[string]bool{}
	for range 3 {
		resp := expectResponse(t, r, 200)
		expectAll(t, resp.Body, string(file))
		upstreamConns[resp.Header.Get("X-Connection")] = true
	}
	if len(upstreamConns) != 1 {
		t.Errorf("%d connections to the upstream, want 1", len(upstreamConns))
	}
	nodetest.WaitForLog(t, node, fmt.Sprintf(`"bytes_out":%d,`, downloadSize))
}

func TestClientAndLogNoticeADownloadThatBreaksOff(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name          string
		idleTimeoutMS string
		afterHalf     func(*http.Request) // what the upstream does instead of sending the rest
		wantCause     string
	}{
		{
			name:          "the upstream closes the connection",
			idleTimeoutMS: "60000",
			afterHalf:     func(*http.Request) {},
			wantCause:     "unexpected EOF",
		},
		{
			name:          "the upstream hangs",
			idleTimeoutMS: "100",
			afterHalf:     func(r *http.Request) { <-r.Context().Done() },
			wantCause:     "timeout",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, upstream := nodetest.Start(t, `
routes:
  - path: "/open/*"
    upstream: "${UPSTREAM}"
    idle_timeout_ms: `+test.idleTimeoutMS)
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Length", fmt.Sprint(downloadSize))
				w.Write(make([]byte, downloadSize/2))
				test.afterHalf(r)
			})

			_, r := nodetest.Dial(t, node, downloadRequest)
			_, err := io.Copy(io.Discard, expectResponse(t, r, 200).Body)

			if !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("got %v, want an incomplete body", err)
			}
			nodetest.WaitForLog(t, node, "incomplete message from the upstream", test.wantCause)
		})
	}
}

func TestDownloadEndsIfClientDoesNotRead(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes, "write_timeout_ms: 100")
	const size = 1 << 30 // far more than the sockets can buffer
	ended := make(chan error, 1)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(size))
		_, err := io.CopyN(w, zeros{}, size)
		ended <- err
	})

	nodetest.Dial(t, node, downloadRequest) // and never reads

	if err := testutil.Receive(t, "the download ends", ended); err == nil {
		t.Error("the upstream could send everything")
	}
	nodetest.WaitForLog(t, node, "response is incomplete", "write_timeout_ms")
}

// A fallback to copying would go unnoticed, because the client gets the same bytes. This test is not parallel, because
// it counts the pipes of the process.
func TestDownloadHasAPipeUntilItsClientLeaves(t *testing.T) {
	probe := splice.Open()
	if probe == nil {
		t.Skip("this user has exceeded fs.pipe-user-pages-soft")
	}
	probe.Close()

	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(downloadSize))
		w.Write(make([]byte, downloadSize/2))
		<-r.Context().Done()
	})

	conn, r := nodetest.Dial(t, node, downloadRequest)
	if _, err := io.CopyN(io.Discard, expectResponse(t, r, 200).Body, downloadSize/4); err != nil {
		t.Fatal(err)
	}
	if ends := countPipeEnds(t); ends != 2 {
		t.Errorf("the download has %d ends of pipes, want 2", ends)
	}

	conn.Close()
	testutil.Eventually(t, "the pipe is closed", func() bool { return countPipeEnds(t) == 0 })
}

// A spliced body would bypass the meter, and so be billed too low.
func TestCostIsFoundAtTheEndOfADownload(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/open/*"
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: ip, rate: 100000, per: minute, cost_from: "json:tokens"}
`)
	body := `{"text": "` + strings.Repeat("a", downloadSize) + `", "tokens": 4321}`
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Content-Length", fmt.Sprint(len(body)))
		io.WriteString(w, body)
	})

	_, r := nodetest.Dial(t, node, downloadRequest)
	expectAll(t, expectResponse(t, r, 200).Body, body)

	line := nodetest.WaitForLog(t, node, "/open/file")
	expectInLine(t, line, `:4321},"costs_estimated":false`)
}

// countPipeEnds returns how many file descriptors belong to pipes of the size that downloads use.
func countPipeEnds(t *testing.T) (count int) {
	t.Helper()
	const splicePipeBytes = 256 << 10

	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		fd, _ := strconv.Atoi(file.Name())
		if size, _ := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0); size == splicePipeBytes {
			count++
		}
	}
	return count
}
