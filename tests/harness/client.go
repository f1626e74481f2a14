package harness

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Response is a response whose body has been read.
type Response struct {
	Status int
	Header http.Header
	Body   string
}

// Client returns errors instead of failing the test, for requests that are sent during faults.
type Client http.Client

// Open sends a request. headers alternate between names and values. The caller must close the response body.
func (c *Client) Open(ctx context.Context, method, url, body string, headers ...string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}

	for i := 0; i+1 < len(headers); i += 2 {
		req.Header.Add(headers[i], headers[i+1])
	}
	return (*http.Client)(c).Do(req)
}

// Send is like [Client.Open], but reads the body. After an error, the status is 0.
func (c *Client) Send(ctx context.Context, method, url, body string, headers ...string) (Response, error) {
	return read(c.Open(ctx, method, url, body, headers...))
}

// Request sends one request on a new connection. headers alternate between names and values. It follows no redirects,
// and fails the test if there is no complete response within [testutil.Timeout].
func Request(tb testing.TB, method, url, body string, headers ...string) Response {
	tb.Helper()
	client := Client{
		Timeout:       testutil.Timeout,
		Transport:     &http.Transport{DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	resp, err := client.Send(tb.Context(), method, url, body, headers...)
	if err != nil {
		tb.Fatalf("%s %s: %v", method, url, err)
	}
	return resp
}

// RequestRaw sends bytes as they are and returns the first response.
func RequestRaw(tb testing.TB, addr, request string) Response {
	tb.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		tb.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))

	go func() { _, _ = io.WriteString(conn, request) }() // the response may come before all is sent
	resp, err := read(http.ReadResponse(bufio.NewReader(conn), nil))
	if err != nil {
		tb.Fatalf("no response to %.60q: %v", request, err)
	}
	return resp
}

// read takes the results of a client, and returns the response with its whole body.
func read(resp *http.Response, err error) (Response, error) {
	if err != nil {
		return Response{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return Response{}, fmt.Errorf("cannot read the body: %w", err)
	}
	return Response{Status: resp.StatusCode, Header: resp.Header, Body: string(body)}, nil
}

// JSON decodes the body into v.
func (r Response) JSON(tb testing.TB, v any) {
	tb.Helper()
	if err := json.Unmarshal([]byte(r.Body), v); err != nil {
		tb.Fatalf("cannot decode status %d, %q: %v", r.Status, r.Body, err)
	}
}

// CheckStatus checks the status of the response. what names the request in the message of a failure.
func (r Response) CheckStatus(tb testing.TB, what string, want int) {
	tb.Helper()
	if r.Status != want {
		tb.Errorf("%s: got status %d and %.300q, want %d", what, r.Status, r.Body, want)
	}
}

// CheckProblem checks an error response of the gateway: its status, its code, and that it reveals
// nothing but the five documented fields.
func (r Response) CheckProblem(tb testing.TB, status int, code string) {
	tb.Helper()
	var fields map[string]any
	if err := json.Unmarshal([]byte(r.Body), &fields); err != nil {
		tb.Errorf("got status %d and %q, want %d %s as application/problem+json", r.Status, r.Body, status, code)
		return
	}

	id := r.Header.Get("X-Request-Id")
	hasStatus := r.Status == status && fields["status"] == float64(status)
	hasID := id != "" && fields["request_id"] == id
	if !hasStatus || !hasID || fields["code"] != code {
		tb.Errorf("got status %d, request id %q and %s, want %d with code %s and the same id",
			r.Status, id, r.Body, status, code)
	}
	if got := r.Header.Get("Content-Type"); got != "application/problem+json" || len(fields) != 5 {
		tb.Errorf("got %s as %s, want the fields type, title, status, code and request_id as application/problem+json",
			r.Body, got)
	}
	if got := r.Header.Get("Cache-Control"); got != "no-store" {
		tb.Errorf("%s has the header Cache-Control: %q, want no-store, or a cache could send the error to others",
			code, got)
	}
}

// URL returns the address of a path on the data port.
func (n *Node) URL(path string) string { return "http://" + n.Addr + path }

// Get sends a GET request to the data port. headers alternate between names and values. Each request has a new
// connection from 127.0.0.1, which is thus its key in a limit by address. See [Request].
func (n *Node) Get(path string, headers ...string) Response {
	n.tb.Helper()
	return Request(n.tb, http.MethodGet, n.URL(path), "", headers...)
}

// AdminRequest sends a request with the admin token, if there is one, to the admin port.
func (n *Node) AdminRequest(method, path, body string, headers ...string) Response {
	n.tb.Helper()
	if n.Token != "" {
		headers = append(headers, "Authorization", "Bearer "+n.Token)
	}
	return Request(n.tb, method, "http://"+n.Admin+path, body, headers...)
}

// Metrics returns the current metrics.
func (n *Node) Metrics() Samples {
	n.tb.Helper()
	return ParseMetrics(n.MetricsPage().Body)
}

// MetricsPage requests /metrics from the admin port, where [Config] puts it. If it is on the data port, this takes a
// second, because readers there share a response for that long.
func (n *Node) MetricsPage(headers ...string) Response {
	n.tb.Helper()
	resp := n.AdminRequest(http.MethodGet, "/metrics", "", headers...)
	if resp.Status != http.StatusOK {
		time.Sleep(time.Second)
		resp = n.Get("/metrics", headers...)
	}
	if resp.Status != http.StatusOK {
		n.tb.Fatalf("got status %d for /metrics; does the node need its Token?", resp.Status)
	}
	return resp
}
