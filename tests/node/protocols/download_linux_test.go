package protocols

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The downloads in these tests are large enough to be spliced by the kernel.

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
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	file := make([]byte, downloadSize)
	rand.Read(file)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(downloadSize))
		w.Header().Set("X-Connection", r.RemoteAddr)
		w.Write(file)
	})
	_, r := nodetest.Dial(t, n, strings.Repeat(downloadRequest, 3))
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
	testutil.Eventually(t, "the log has the size", func() bool { return n.Log.Line(fmt.Sprintf(`"bytes_out":%d,`, downloadSize)) != "" })
}

func TestDownloadBreaksOff(t *testing.T) {
	t.Parallel()
	f := func(cause string, idleTimeoutMS int, end func(*http.Request)) {
		t.Helper()
		t.Run(cause, func(t *testing.T) {
			t.Helper()
			n, upstream := nodetest.Start(t, fmt.Sprintf(`routes: [{path: "/open/*", upstream: "${UPSTREAM}", idle_timeout_ms: %d}]`, idleTimeoutMS))
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Length", fmt.Sprint(downloadSize))
				w.Write(make([]byte, downloadSize/2))
				end(r)
			})
			_, r := nodetest.Dial(t, n, downloadRequest)
			if _, err := io.Copy(io.Discard, beginDownload(t, r).Body); !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("got %v, want an incomplete body", err)
			}
			testutil.Eventually(t, "the log says "+cause, func() bool { return n.Log.Line("incomplete message from the upstream", cause) != "" })
		})
	}
	f("unexpected EOF", 60_000, func(*http.Request) {})
	f("timeout", 100, func(r *http.Request) { <-r.Context().Done() })
}

func TestDownloadEndsIfClientDoesNotRead(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes, "write_timeout_ms: 100")
	ended := make(chan error, 1)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(1<<30))
		_, err := io.Copy(w, &measuredBody{size: 1 << 30})
		ended <- err
	})
	nodetest.Dial(t, n, downloadRequest)
	testutil.Eventually(t, "the download ends", func() bool { return len(ended) > 0 })
	if <-ended == nil {
		t.Error("the upstream could send everything")
	}
	testutil.Eventually(t, "the log names the setting", func() bool { return n.Log.Line("response is incomplete", "write_timeout_ms") != "" })
}
