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

// gRPC clients cannot read JSON problem documents, so they get a gRPC status.
func TestGRPCStatusOfProblems(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	n := harness.Start(t, nodetest.ConfigFile(`
routes:
  - {path: "/slow", max_body_bytes: 1000, upstream: "h2c://`+upstream.Addr+`"}
  - {path: "/dead", upstream: "h2c://127.0.0.1:1"}
  - {path: "/users", upstream: "h2c://127.0.0.1:1", auth_required: true}
  - {path: "/staff", upstream: "h2c://127.0.0.1:1", deny: ["0.0.0.0/0"]}
  - {path: "/limited", upstream: "h2c://127.0.0.1:1", rate_limit: {rate: 1, per: day, burst: 1, key_by: ip}}
`))
	expect := func(t *testing.T, path, message, want string, headers ...string) harness.Response {
		t.Helper()
		resp := nodetest.CallGRPC(t, n, path, message, headers...)
		if h := resp.Header; h.Get("Grpc-Status") != want || h.Get("Grpc-Message") == "" || h.Get("Cache-Control") != "no-store" {
			t.Errorf("%s: got the headers %v, want status %s, a message and no-store", path, h, want)
		}
		return resp
	}
	f := func(path, message, want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path, want), func(t *testing.T) {
			t.Helper()
			expect(t, path, message, want, headers...)
		})
	}
	f("/a/..%2Fb", "", "3")
	f("/slow", "", "4", "Grpc-Timeout", "1m") // a millisecond
	f("/staff", "", "7")
	f("/slow", strings.Repeat("a", 1001), "8")
	f("/nowhere", "", "12")
	f("/dead", "", "14")
	f("/users", "", "16")

	t.Run("rate limit", func(t *testing.T) {
		nodetest.SendHTTP2(t, nodetest.HTTP2Client(t, nil), "GET", n.URL("/limited"), nil)
		resp := expect(t, "/limited", "", "8")
		details, err := base64.RawStdEncoding.DecodeString(resp.Header.Get("Grpc-Status-Details-Bin"))
		if err != nil || !strings.Contains(string(details), "type.googleapis.com/google.rpc.RetryInfo") {
			t.Errorf("got the details %q, %v, want when to try again", details, err)
		}
	})
}

// Every client can send the content type of gRPC. If that were enough for an error with status 200, a cache in front of
// the gateway would store an empty page.
func TestOnlyCallsGetErrorsOfGRPC(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/page", upstream: "${UPSTREAM}"}
  - {path: "/page2", upstream: "${HTTP2_UPSTREAM}"}
  - {path: "/dead", upstream: "http://127.0.0.1:1"}
  - {path: "/dead2", upstream: "h2c://127.0.0.1:1"}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "a page") })
	headers := []string{"Content-Type", "application/grpc", "Grpc-Timeout", "1n"}
	c := nodetest.HTTP2Client(t, nil)
	for _, path := range []string{"/page", "/page2"} {
		for _, resp := range []harness.Response{n.Get(path, headers...), nodetest.SendHTTP2(t, c, "GET", n.URL(path), nil, headers...)} {
			if resp.Status != 200 || resp.Body != "a page" {
				t.Errorf("%s: got %+v, want the page of the upstream", path, resp)
			}
		}
	}
	n.Get("/dead", headers...).CheckProblem(t, 502, "upstream-failed")
	n.Get("/dead2", headers...).CheckProblem(t, 502, "upstream-failed")
	nodetest.SendHTTP2(t, c, "GET", n.URL("/dead2"), nil, headers...).CheckProblem(t, 502, "upstream-failed")
	nodetest.SendHTTP2(t, c, "POST", n.URL("/dead"), nil, headers...).CheckProblem(t, 502, "upstream-failed")
	harness.Request(t, "POST", n.URL("/dead2"), "", headers...).CheckProblem(t, 502, "upstream-failed")
	harness.Request(t, "POST", n.URL("/nowhere"), "", headers...).CheckProblem(t, 404, "no-route")
}

// Browsers can only read the status in the body.
func TestGRPCWebStatusOfProblems(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, nodetest.ConfigFile(`routes: [{path: "/dead", upstream: "h2c://127.0.0.1:1"}]`))
	const message = "\x80\x00\x00\x00\x5fgrpc-status: 14\r\ngrpc-message: The upstream could not be reached or sent an invalid response.\r\n"
	for contentType, want := range map[string]string{
		"application/grpc-web":      message,
		"application/grpc-web-text": base64.StdEncoding.EncodeToString([]byte(message)),
	} {
		t.Run(testutil.CaseName(contentType), func(t *testing.T) {
			resp := harness.Request(t, "POST", n.URL("/dead"), "", "Content-Type", contentType)
			if resp.Status != 200 || resp.Body != want || resp.Header.Get("Content-Type") != contentType || resp.Header.Get("Cache-Control") != "no-store" {
				t.Errorf("%s: got %+v, want %q", contentType, resp, want)
			}
		})
	}
}

// The first attempt translates the call for its HTTP/2 upstream. An HTTP/1.1 server only understands the original.
func TestGRPCWebIsRetriedUntranslatedOverHTTP1(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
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
	emptyMessage := base64.StdEncoding.EncodeToString(make([]byte, 5))
	got := harness.Request(t, "POST", n.URL("/x"), emptyMessage, "Content-Type", contentType).Body
	if want := contentType + " " + emptyMessage; got != want {
		t.Errorf("the backup got %q, want %q", got, want)
	}
}

// max_body_bytes applies to each message of a stream, and to the whole body of everything else.
func TestGRPCMessagesAreLimited(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${HTTP2_UPSTREAM}", max_body_bytes: 900}]`)
	message := func(size int) string {
		return string(binary.BigEndian.AppendUint32([]byte{0}, uint32(size))) + strings.Repeat("a", size)
	}
	const tooLarge = "8" // RESOURCE_EXHAUSTED; the status of a success is in the trailers
	c := nodetest.HTTP2Client(t, nil)
	headers := []string{"Content-Type", "application/grpc"}
	for _, body := range []string{message(900), strings.Repeat(message(900), 200)} {
		for _, reader := range []io.Reader{strings.NewReader(body), io.MultiReader(strings.NewReader(body))} { // the second has no length
			if got := nodetest.SendHTTP2(t, c, "POST", n.URL("/x"), reader, headers...); got.Body != body {
				t.Errorf("%d bytes in messages of 900: got %v and %d bytes, want all", len(body), got.Header, len(got.Body))
			}
		}
	}
	if got := nodetest.SendHTTP2(t, c, "POST", n.URL("/x"), strings.NewReader(message(901)), headers...).Header.Get("Grpc-Status"); got != tooLarge {
		t.Errorf("a message of 901 bytes: got status %q, want %s", got, tooLarge)
	}
	nodetest.SendHTTP2(t, c, "PUT", n.URL("/x"), strings.NewReader(message(900)), headers...).CheckProblem(t, 413, "body-too-large")
	harness.Request(t, "POST", n.URL("/x"), message(900), headers...).CheckProblem(t, 413, "body-too-large")

	encode := func(body string) string { return base64.StdEncoding.EncodeToString([]byte(body)) }
	f := func(contentType, body, want string) {
		t.Helper()
		t.Run(testutil.CaseName(contentType, body), func(t *testing.T) {
			t.Helper()
			if got := harness.Request(t, "POST", n.URL("/x"), body, "Content-Type", contentType).Header.Get("Grpc-Status"); got != want {
				t.Errorf("%s with %d bytes: got status %q, want %q", contentType, len(body), got, want)
			}
		})
	}
	f("application/grpc-web", message(900), "")
	f("application/grpc-web", message(901), tooLarge)
	f("application/grpc-web-text", encode(message(900)), "")
	f("application/grpc-web-text", encode(message(904)), tooLarge)
}
