package protocols

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A stream that the gateway cuts looks like a failure of the upstream or the network, unless the log names the setting.
// TestIdleStreamsAreClosed in tests/node/virtual has the WebSocket.
func TestLogNamesTheTimeoutThatCutsASilentResponse(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		setting string // of the route
		query   string // for nodetest.BeginResponse
	}{
		{name: "an event stream", setting: `upstream: "${UPSTREAM}"`, query: "events&send=10"},
		{name: "an event stream over HTTP/2", setting: `upstream: "${HTTP2_UPSTREAM}"`, query: "events&send=10"},
		{name: "an event stream before its first event", setting: `upstream: "${UPSTREAM}"`, query: "events"},
		{name: "an event stream with a cache", setting: `upstream: "${UPSTREAM}", cache: {}`, query: "events&send=10"},
		{name: "a download", setting: `upstream: "${UPSTREAM}"`, query: "length=1000000&send=10"},
		{name: "a download over HTTP/2", setting: `upstream: "${HTTP2_UPSTREAM}"`, query: "length=1000000&send=10"},
		{
			name:    "a download into the cache",
			setting: `upstream: "${UPSTREAM}", cache: {ttl_s: 60}`,
			query:   "length=100000&send=10",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, upstream := nodetest.Start(t, `routes: [{path: /x, idle_timeout_ms: 50, `+test.setting+`}]`)
			upstream.Handle(nodetest.BeginResponse)

			nodetest.Dial(t, node, "GET /x?"+test.query+" HTTP/1.1\r\nHost: a\r\n\r\n")

			nodetest.WaitForLog(t, node, `"path":"/x"`, "idle_timeout_ms is 50")
		})
	}
}

func TestLogNamesTheTimeoutThatCutsASilentGRPCStream(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		isClientDone bool
		upstream     http.HandlerFunc
	}{
		{
			name:         "the server is silent",
			isClientDone: true,
			upstream: func(w http.ResponseWriter, r *http.Request) {
				sendGRPCMessage(w)
				<-r.Context().Done()
			},
		},
		{
			name: "the client is silent, but has not finished sending",
			upstream: func(w http.ResponseWriter, r *http.Request) {
				for r.Context().Err() == nil {
					sendGRPCMessage(w)
					time.Sleep(10 * time.Millisecond)
				}
			},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, upstream := nodetest.Start(t,
				`routes: [{path: /x, upstream: "${HTTP2_UPSTREAM}", idle_timeout_ms: 200}]`)
			upstream.Handle(test.upstream)

			silence, sender := io.Pipe()
			if test.isClientDone {
				_ = sender.Close()
			}
			body := io.MultiReader(strings.NewReader(grpcMessage("question")), silence)
			call := testutil.Must(http.NewRequestWithContext(t.Context(), "POST", node.URL("/x"), body))
			call.Header.Set("Content-Type", "application/grpc")
			resp := testutil.Must(h2cClient(t).Do(call))
			defer resp.Body.Close()
			defer sender.Close()                  // closing the response waits for the upload
			_, _ = io.Copy(io.Discard, resp.Body) // until the stream is cut

			nodetest.WaitForLog(t, node, `"path":"/x"`, "idle_timeout_ms is 200")
		})
	}
}

// sendGRPCMessage sends one message of a server stream.
func sendGRPCMessage(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/grpc")
	_, _ = io.WriteString(w, grpcMessage("answer"))
	w.(http.Flusher).Flush()
}
