package protocols

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These are values of Grpc-Status.
const (
	grpcInvalidArgument   = "3"
	grpcDeadlineExceeded  = "4"
	grpcPermissionDenied  = "7"
	grpcResourceExhausted = "8"
	grpcUnimplemented     = "12"
	grpcUnavailable       = "14"
	grpcUnauthenticated   = "16"
)

// grpcMessage returns a message with its prefix of five bytes.
func grpcMessage(content string) string {
	return string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(content)))) + content
}

// expectGRPCError checks the headers of an error that the gateway has sent to a gRPC client.
func expectGRPCError(t *testing.T, resp harness.Response, wantStatus string) {
	t.Helper()
	expectHeaders(t, resp.Header, map[string]string{"Grpc-Status": wantStatus, "Cache-Control": "no-store"})
	if resp.Header.Get("Grpc-Message") == "" {
		t.Errorf("got the headers %v, want a Grpc-Message", resp.Header)
	}
}

// gRPC clients cannot read JSON problem documents, so they get a gRPC status.
func TestGRPCStatusOfProblems(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/slow", upstream: "${HTTP2_UPSTREAM}", max_body_bytes: 1000}
  - {path: "/dead", upstream: "h2c://127.0.0.1:1"}
  - {path: "/users", upstream: "h2c://127.0.0.1:1", auth_required: true}
  - {path: "/staff", upstream: "h2c://127.0.0.1:1", deny: ["0.0.0.0/0"]}
  - {path: "/limited", upstream: "h2c://127.0.0.1:1", rate_limit: {rate: 1, per: day, burst: 1, key_by: ip}}
`)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })

	tests := []struct {
		path, message string
		headers       []string
		wantStatus    string
	}{
		{path: "/a/..%2Fb", wantStatus: grpcInvalidArgument},
		{path: "/slow", headers: []string{"Grpc-Timeout", "1m"}, wantStatus: grpcDeadlineExceeded}, // a millisecond
		{path: "/staff", wantStatus: grpcPermissionDenied},
		{path: "/slow", message: strings.Repeat("a", 1001), wantStatus: grpcResourceExhausted},
		{path: "/nowhere", wantStatus: grpcUnimplemented},
		{path: "/dead", wantStatus: grpcUnavailable},
		{path: "/users", wantStatus: grpcUnauthenticated},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.path, test.wantStatus), func(t *testing.T) {
			resp := nodetest.CallGRPC(t, node, test.path, test.message, test.headers...)

			expectGRPCError(t, resp, test.wantStatus)
		})
	}

	t.Run("rate limit", func(t *testing.T) {
		getOverHTTP2(t, h2cClient(t), node.URL("/limited")) // takes the only token

		resp := nodetest.CallGRPC(t, node, "/limited", "")

		expectGRPCError(t, resp, grpcResourceExhausted)
		details, err := base64.RawStdEncoding.DecodeString(resp.Header.Get("Grpc-Status-Details-Bin"))
		if err != nil || !strings.Contains(string(details), "type.googleapis.com/google.rpc.RetryInfo") {
			t.Errorf("got the details %q, %v, want when to try again", details, err)
		}
	})
}

// Every client can send the content type of gRPC. If that were enough for an error with status 200, a cache in front of
// the gateway would store an empty page. A real call is a POST over HTTP/2 to an HTTP/2 upstream.
func TestOnlyCallsGetErrorsOfGRPC(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/page-http1", upstream: "${UPSTREAM}"}
  - {path: "/page-http2", upstream: "${HTTP2_UPSTREAM}"}
  - {path: "/dead-http1", upstream: "http://127.0.0.1:1"}
  - {path: "/dead-http2", upstream: "h2c://127.0.0.1:1"}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "a page") })

	headers := []string{"Content-Type", "application/grpc", "Grpc-Timeout", "1n"}
	client := h2cClient(t)
	overHTTP1 := func(method, path string) harness.Response {
		return harness.Request(t, method, node.URL(path), "", headers...)
	}
	overHTTP2 := func(method, path string) harness.Response {
		return nodetest.SendHTTP2(t, client, method, node.URL(path), nil, headers...)
	}

	// The timeout of a nanosecond does not apply to a GET.
	for _, path := range []string{"/page-http1", "/page-http2"} {
		for _, resp := range []harness.Response{overHTTP1("GET", path), overHTTP2("GET", path)} {
			if resp.Status != 200 || resp.Body != "a page" {
				t.Errorf("%s: got %+v, want the page of the upstream", path, resp)
			}
		}
	}

	// None of these is a real call, so each gets a problem document.
	overHTTP1("GET", "/dead-http1").CheckProblem(t, 502, "upstream-failed")
	overHTTP1("GET", "/dead-http2").CheckProblem(t, 502, "upstream-failed")
	overHTTP2("GET", "/dead-http2").CheckProblem(t, 502, "upstream-failed")
	overHTTP2("POST", "/dead-http1").CheckProblem(t, 502, "upstream-failed")
	overHTTP1("POST", "/dead-http2").CheckProblem(t, 502, "upstream-failed")
	overHTTP1("POST", "/nowhere").CheckProblem(t, 404, "no-route")
}

// Browsers cannot read trailers, so gRPC-Web has the status in the body.
func TestGRPCWebStatusOfProblems(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: "/dead", upstream: "h2c://127.0.0.1:1"}]`)
	const trailers = "\x80\x00\x00\x00\x5f" + // the flag for trailers, and their length
		"grpc-status: 14\r\n" +
		"grpc-message: The upstream could not be reached or sent an invalid response.\r\n"

	for contentType, wantBody := range map[string]string{
		"application/grpc-web":      trailers,
		"application/grpc-web-text": base64.StdEncoding.EncodeToString([]byte(trailers)),
	} {
		t.Run(testutil.CaseName(contentType), func(t *testing.T) {
			resp := harness.Request(t, "POST", node.URL("/dead"), "", "Content-Type", contentType)

			if resp.Status != 200 || resp.Body != wantBody {
				t.Errorf("got status %d and %q, want 200 and %q", resp.Status, resp.Body, wantBody)
			}
			expectHeaders(t, resp.Header, map[string]string{"Content-Type": contentType, "Cache-Control": "no-store"})
		})
	}
}

// The first attempt translates the call for its HTTP/2 upstream. An HTTP/1.1 server only understands the original.
func TestGRPCWebIsRetriedUntranslatedOverHTTP1(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstreams: [{url: "h2c://127.0.0.1:1"}, {url: "${UPSTREAM}", backup: true}]
    retry: {attempts: 1}
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %s", r.Header.Get("Content-Type"), body)
	})

	const contentType = "application/grpc-web-text+proto"
	// An empty message is only its prefix of five bytes.
	emptyMessage := base64.StdEncoding.EncodeToString(make([]byte, 5))
	got := harness.Request(t, "POST", node.URL("/x"), emptyMessage, "Content-Type", contentType).Body

	if want := contentType + " " + emptyMessage; got != want {
		t.Errorf("the backup got %q, want %q", got, want)
	}
}

// max_body_bytes applies to each message of a call, and to the whole body of everything else.
func TestGRPCMessagesAreLimited(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${HTTP2_UPSTREAM}", max_body_bytes: 900}]`)
	url := node.URL("/x")
	message := func(size int) string { return grpcMessage(strings.Repeat("a", size)) }
	client := h2cClient(t)
	headers := []string{"Content-Type", "application/grpc"}

	t.Run("a call can have many messages at the limit", func(t *testing.T) {
		// One message, and 200 that together are far above the limit. The upstream echoes them.
		for _, body := range []string{message(900), strings.Repeat(message(900), 200)} {
			for _, reader := range []io.Reader{strings.NewReader(body), withoutLength(body)} {
				if echo := nodetest.SendHTTP2(t, client, "POST", url, reader, headers...); echo.Body != body {
					t.Errorf("got %v and %d bytes back, want all %d", echo.Header, len(echo.Body), len(body))
				}
			}
		}
	})

	t.Run("a larger message is refused", func(t *testing.T) {
		resp := nodetest.SendHTTP2(t, client, "POST", url, strings.NewReader(message(901)), headers...)

		expectHeaders(t, resp.Header, map[string]string{"Grpc-Status": grpcResourceExhausted})
	})

	t.Run("in other requests, the prefix of the message counts too", func(t *testing.T) {
		put := nodetest.SendHTTP2(t, client, "PUT", url, strings.NewReader(message(900)), headers...)
		put.CheckProblem(t, 413, "body-too-large")

		overHTTP1 := harness.Request(t, "POST", url, message(900), headers...)
		overHTTP1.CheckProblem(t, 413, "body-too-large")
	})

	// A call over gRPC-Web may also have one message at the limit.
	const success = "" // its status is in the trailers
	encode := func(body string) string { return base64.StdEncoding.EncodeToString([]byte(body)) }
	webCalls := []struct{ contentType, body, wantStatus string }{
		{"application/grpc-web", message(900), success},
		{"application/grpc-web", message(901), grpcResourceExhausted},
		{"application/grpc-web-text", encode(message(900)), success},
		// The limit applies to the base64 text, which grows in steps: 901 would still fit, and 902 or more do not.
		{"application/grpc-web-text", encode(message(904)), grpcResourceExhausted},
	}
	for _, call := range webCalls {
		t.Run(testutil.CaseName(call.contentType, len(call.body)), func(t *testing.T) {
			resp := harness.Request(t, "POST", url, call.body, "Content-Type", call.contentType)

			expectHeaders(t, resp.Header, map[string]string{"Grpc-Status": call.wantStatus})
		})
	}
}
