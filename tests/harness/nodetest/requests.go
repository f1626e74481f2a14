package nodetest

import (
	"bufio"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Received returns the request as the upstream received it and echoed it in its response. It fails the test unless the
// status is 200.
func Received(tb testing.TB, resp harness.Response) echoserver.Answer {
	tb.Helper()
	if resp.Status != 200 {
		tb.Fatalf("got status %d and %s, want the response of the upstream", resp.Status, resp.Body)
	}

	var request echoserver.Answer
	resp.JSON(tb, &request)
	return request
}

// CheckHeaders checks the headers that want names. Several values of a header are joined by "|", and "" means that the
// header must be missing. what names the message in a failure.
func CheckHeaders(tb testing.TB, what string, headers http.Header, want map[string]string) {
	tb.Helper()
	for name, wantValue := range want {
		values := headers.Values(name)
		if strings.Join(values, "|") != wantValue || (wantValue == "" && len(values) > 0) {
			tb.Errorf("%s: got %s: %q, want %q", what, name, values, wantValue)
		}
	}
}

// Dial opens a connection to the data port and sends text.
func Dial(tb testing.TB, n *harness.Node, text string) (net.Conn, *bufio.Reader) {
	tb.Helper()
	conn, err := net.Dial("tcp", n.Addr)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))

	if _, err := io.WriteString(conn, text); err != nil {
		tb.Fatal(err)
	}
	return conn, bufio.NewReader(conn)
}

// Chunk returns one chunk of a chunked body. The last chunk has size 0.
func Chunk(size int) string { return fmt.Sprintf("%x\r\n%s\r\n", size, strings.Repeat("x", size)) }

// BasicAuth returns an Authorization header with a password (RFC 7617).
func BasicAuth(user, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
}

// TokenWith returns an Authorization header with a token of ann that has these claims too. The token is signed with
// [harness.Secret], has the issuer "api-gateway", and expires in an hour. claims can replace sub, iss and exp.
func TokenWith(t *testing.T, claims map[string]any) string {
	t.Helper()
	all := map[string]any{"iss": "api-gateway", "sub": "ann", "exp": time.Now().Add(time.Hour).Unix()}
	maps.Copy(all, claims)
	return "Bearer " + harness.SignToken(t, "HS256", harness.Secret, all)
}

// HoldRequest sends a request to which the upstream responds only after release is called. It returns when the upstream
// has received the request. release, which must be called, returns the response. Later requests get the usual echo at
// once.
func HoldRequest(
	t *testing.T, n *harness.Node, upstream *harness.Upstream, path string, headers ...string,
) (release func() harness.Response) {
	t.Helper()
	received := make(chan struct{})
	released := make(chan struct{})
	responses := make(chan harness.Response, 1)

	upstream.Handle(func(http.ResponseWriter, *http.Request) {
		upstream.Handle(nil) // for further requests
		close(received)
		<-released
	})

	release = sync.OnceValue(func() harness.Response {
		close(released)
		return <-responses
	})

	go func() {
		defer close(responses) // Get does not return if it fails
		responses <- n.Get(path, headers...)
	}()
	testutil.Receive(t, "the upstream receives the request", received)
	return release
}

// HTTP2Client returns a client that only speaks HTTP/2, without TLS if there is no configuration for it.
func HTTP2Client(t *testing.T, config *tls.Config) *http.Client {
	t.Helper()
	transport := &http.Transport{Protocols: new(http.Protocols), TLSClientConfig: config}
	transport.Protocols.SetUnencryptedHTTP2(config == nil)
	transport.Protocols.SetHTTP2(config != nil)
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: testutil.Timeout}
}

// SendHTTP2 sends a request and returns the response with its body.
func SendHTTP2(t *testing.T, c *http.Client, method, url string, body io.Reader, headers ...string) harness.Response {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, body)
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}

	resp, err := c.Do(req)
	if err != nil {
		t.Fatalf("%s %s: %v", method, url, err)
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatalf("%s %s: %v", method, url, err)
	}
	if resp.ProtoMajor != 2 {
		t.Errorf("%s %s: the response is %s", method, url, resp.Proto)
	}
	return harness.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(text)}
}

// CallGRPC sends one message over h2c. It checks that the response has the HTTP status 200 and the content type of
// gRPC, and leaves the gRPC status to the caller.
func CallGRPC(t *testing.T, n *harness.Node, path, message string, headers ...string) harness.Response {
	t.Helper()
	body := string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message)))) + message
	headers = append([]string{"Content-Type", "application/grpc", "Te", "trailers"}, headers...)

	resp := SendHTTP2(t, HTTP2Client(t, nil), "POST", n.URL(path), strings.NewReader(body), headers...)
	if resp.Status != 200 || resp.Header.Get("Content-Type") != "application/grpc" {
		t.Errorf("%s: got status %d and headers %v, want those of gRPC", path, resp.Status, resp.Header)
	}
	return resp
}
