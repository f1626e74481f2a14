package jsonfields

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// post sends a body as application/json. headers alternate between names and values.
func post(t *testing.T, node *harness.Node, path, body string, headers ...string) harness.Response {
	t.Helper()
	headers = append([]string{"Content-Type", "application/json"}, headers...)
	return harness.Request(t, http.MethodPost, node.URL(path), body, headers...)
}

// as returns the headers of a request that has the token of a user.
func as(t *testing.T, user string) []string {
	t.Helper()
	return []string{"Authorization", "Bearer " + harness.Token(t, user)}
}

// from returns the headers of a request from an address. The node needs [behindProxy].
func from(address string) []string { return []string{"X-Forwarded-For", address} }

// behindProxy is the key of the server section that lets a test choose the addresses of its clients.
const behindProxy = "trusted_proxies: [127.0.0.1]"

// step is a body, and the status that it must get.
type step struct {
	body string
	want int
}

// expectSteps posts the bodies one after the other, and checks their statuses.
func expectSteps(t *testing.T, node *harness.Node, path string, steps []step, headers ...string) {
	t.Helper()
	for i, step := range steps {
		what := fmt.Sprintf("request %d to %s, with %.100s", i+1, path, step.body)
		post(t, node, path, step.body, headers...).CheckStatus(t, what, step.want)
	}
}

// expectUsed checks what the caller with this key has used of a limit, according to the admin port.
func expectUsed(t *testing.T, node *harness.Node, limit, key string, want int) {
	t.Helper()
	if got := nodetest.LimitOf(t, node, limit, url.QueryEscape(key)).Used; got != want {
		t.Errorf("%q has used %d of %s, want %d", key, got, limit, want)
	}
}

// expectReceived checks how many requests an upstream has received so far.
func expectReceived(t *testing.T, upstream *harness.Upstream, want int) {
	t.Helper()
	if got := upstream.Count(); got != want {
		t.Errorf("the upstream has received %d requests, want %d", got, want)
	}
}

// expectResponse reads the header of the next response on a connection, and checks its status.
func expectResponse(t *testing.T, conn *bufio.Reader, want int) {
	t.Helper()
	resp, err := http.ReadResponse(conn, nil)
	if err != nil {
		t.Fatalf("got %v, want status %d", err, want)
	}
	defer resp.Body.Close()

	if resp.StatusCode != want {
		t.Errorf("got status %d, want %d", resp.StatusCode, want)
	}
}

// promptOfSize returns a body of exactly that many bytes, whose last member is the model "small".
func promptOfSize(size int) string {
	const (
		start = `{"prompt": "`
		end   = `", "model": "small"}`
	)
	return start + strings.Repeat("0123456789", size/10)[:size-len(start)-len(end)] + end
}

// transport is a way to send a POST request. Each of headers is a line such as "Content-Type: text/plain".
type transport struct {
	name string
	post func(t *testing.T, node *harness.Node, target, body string, headers ...string) harness.Response
}

// transports returns the ways in which a body can arrive.
func transports() []transport {
	return []transport{
		{name: "HTTP1 with a length", post: postWithLength},
		{name: "HTTP1 in chunks", post: postInChunks},
		{name: "HTTP2 with a length", post: postOverHTTP2(true)},
		{name: "HTTP2 without a length", post: postOverHTTP2(false)},
	}
}

func postWithLength(t *testing.T, node *harness.Node, target, body string, headers ...string) harness.Response {
	t.Helper()
	head := postHead(target, fmt.Sprint("Content-Length: ", len(body)), headers)
	return harness.RequestRaw(t, node.Addr, head+body)
}

// postInChunks sends up to eight chunks, so that names and values are split between them.
func postInChunks(t *testing.T, node *harness.Node, target, body string, headers ...string) harness.Response {
	t.Helper()
	var chunks strings.Builder
	for chunk := range slices.Chunk([]byte(body), len(body)/8+1) {
		fmt.Fprintf(&chunks, "%x\r\n%s\r\n", len(chunk), chunk)
	}

	head := postHead(target, "Transfer-Encoding: chunked", headers)
	return harness.RequestRaw(t, node.Addr, head+chunks.String()+"0\r\n\r\n")
}

func postHead(target, framing string, headers []string) string {
	lines := append([]string{"POST " + target + " HTTP/1.1", "Host: a", framing}, headers...)
	return strings.Join(lines, "\r\n") + "\r\n\r\n"
}

func postOverHTTP2(hasLength bool) func(*testing.T, *harness.Node, string, string, ...string) harness.Response {
	return func(t *testing.T, node *harness.Node, target, body string, headers ...string) harness.Response {
		t.Helper()
		var reader io.Reader = strings.NewReader(body)
		if !hasLength {
			reader = io.MultiReader(reader) // hides the length from net/http
		}

		req := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodPost, node.URL(target), reader))
		for _, line := range headers {
			name, value, _ := strings.Cut(line, ": ")
			req.Header.Add(name, value)
		}

		resp, err := nodetest.HTTP2Client(t, nil).Do(req)
		if err != nil {
			t.Fatalf("POST %s: %v", target, err)
		}
		defer resp.Body.Close()

		text, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatalf("POST %s: %v", target, err)
		}
		return harness.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(text)}
	}
}

// asJSON is the header line of an honest request, for a [transport].
const asJSON = "Content-Type: application/json"
