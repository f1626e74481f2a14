package transport

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A body that is kept for retries can be larger than the socket buffers and the flow control window.
func TestLargeBufferedBody(t *testing.T) {
	t.Parallel()
	body := bytes.Repeat([]byte("0123456789"), 2<<20)
	for name, newTransport := range map[string]func(Options) Transport{"HTTP1": NewHTTP1, "HTTP2": NewHTTP2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, leave := context.WithCancel(t.Context())
			defer leave()
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch r.URL.Path {
				case "/read":
					if got, _ := io.ReadAll(r.Body); !bytes.Equal(got, body) || r.ContentLength != int64(len(body)) {
						w.WriteHeader(http.StatusBadRequest)
					}
					return
				case "/reject":
					w.WriteHeader(http.StatusTooManyRequests)
					_ = http.NewResponseController(w).Flush()
				case "/leave":
					leave()
				}
				<-t.Context().Done() // it neither reads nor closes
			}))
			server.Config.Protocols = new(http.Protocols)
			server.Config.Protocols.SetHTTP1(true)
			server.Config.Protocols.SetUnencryptedHTTP2(true)
			server.Start()
			t.Cleanup(server.Close)
			transport := newTransport(optionsFor(server.Listener.Addr()))
			defer transport.Close()

			req := get("/") // the same one each time, as for a retry
			req.Header.SetMethod(http.MethodPost)
			req.SetBodyRaw(body)
			f := func(path string, timeout time.Duration, outcome Outcome, status int) {
				t.Helper()
				t.Run(testutil.CaseName(path), func(t *testing.T) {
					t.Helper()
					began := time.Now()
					req.SetRequestURI(path)
					req.Deadline = began.Add(timeout)
					got := transport.RoundTrip(ctx, req, new(fasthttp.Response))
					if got.Body != nil {
						got.Body.Close()
					}
					took := time.Since(began)
					if got.Outcome != outcome || got.Status != status || got.Inconclusive || took >= testTimeout {
						t.Errorf("%s: got %+v after %v, want %v with status %d", path, got, took, outcome, status)
					}
				})
			}
			f("/reject", testTimeout, Answered, http.StatusTooManyRequests)
			f("/read", testTimeout, Answered, http.StatusOK)
			f("/hang", 100*time.Millisecond, TimedOut, 0)
			f("/leave", testTimeout, FailedBeforeResponse, 0)
		})
	}
}
