package conformance

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// comparer sends requests to an upstream, directly and through a gateway. It does so over HTTP/1.1 and over HTTP/2.
type comparer struct {
	t      *testing.T
	direct string // host:port
	routes [2]route

	mu       sync.Mutex
	respond  http.HandlerFunc
	received *message // by the upstream
}

// message is a request that the upstream received, or a response that the client received.
type message struct {
	line    string // method, target and host, or status
	header  http.Header
	length  int64 // -1: not known ahead
	body    string
	trailer http.Header
	err     string
}

// newComparer starts an upstream, and a gateway for each protocol.
func newComparer(t *testing.T) *comparer {
	t.Helper()
	c := &comparer{t: t}
	upstream := harness.StartUpstream(t)
	upstream.Handle(c.serve)
	c.direct = upstream.Addr

	for i, scheme := range []string{"http", "h2c"} {
		r := &c.routes[i]
		r.gateway = startGateway(t, scheme+"://"+upstream.Addr).Addr
		r.client = &http.Transport{DisableCompression: true, Protocols: new(http.Protocols)}
		r.client.Protocols.SetHTTP1(scheme == "http")
		r.client.Protocols.SetUnencryptedHTTP2(scheme == "h2c")
		t.Cleanup(r.client.CloseIdleConnections)
	}
	return c
}

// route is a client with its gateway. Both use the same protocol.
type route struct {
	client  *http.Transport
	gateway string // host:port
}

// startGateway starts a node that forwards every request to the upstream. moreServer holds more keys of
// the section server. The node accepts 32 KiB of headers and bodies of 16 MiB. Its timeouts for clients are ten
// minutes, and its breaker needs 1000 failures in a row, so neither gets in the way. TRACE has a route that names it.
func startGateway(t *testing.T, upstream string, moreServer ...string) *harness.Node {
	t.Helper()
	server := []string{
		"drain_delay_ms: 0",
		"max_header_bytes: 32768",
		"read_timeout_ms: 600000",
		"write_timeout_ms: 600000",
	}
	return harness.Start(t, harness.Config{
		Server:   strings.Join(append(server, moreServer...), ", "),
		Upstream: upstream,
		Sections: `
log: {access: off}
defaults: {max_body_bytes: 16777216}
routes:
  - path: /*
    upstream: ${UPSTREAM}
    breaker: {failures: 1000}
  - path: /*
    methods: [TRACE]
    upstream: ${UPSTREAM}
    breaker: {failures: 1000}
`,
	}.YAML())
}

// serve is the upstream.
func (c *comparer) serve(w http.ResponseWriter, r *http.Request) {
	got := &message{line: r.Method + " " + r.RequestURI + " " + r.Host, header: r.Header, length: r.ContentLength}
	got.body, got.err = readBody(r.Body)
	got.trailer = r.Trailer

	c.mu.Lock()
	c.received = got
	respond := c.respond
	c.mu.Unlock()

	respond(w, r)
}

// readBody reads a body to its end. It returns a checksum of a long one.
func readBody(r io.Reader) (body, failure string) {
	all, err := io.ReadAll(r)
	if err != nil {
		failure = regexp.MustCompile(`stream ID \d+`).ReplaceAllString(err.Error(), "stream")
	}
	if len(all) > 100 {
		return fmt.Sprintf("%d bytes, %x", len(all), sha256.Sum256(all)), failure
	}
	return string(all), failure
}

// request is a request and the response of the upstream to it. Empty fields have a default.
type request struct {
	method, target string
	header         []string // "Name: value"
	body           string
	chunked        bool
	respond        http.HandlerFunc
	label          string // describes the response in the name of the subtest
}

// send sends the request to addr. It returns what the upstream and the client received.
func (c *comparer) send(t *testing.T, client *http.Transport, req request, addr string) (upstream, response *message) {
	t.Helper()
	c.mu.Lock()
	c.respond = req.respond
	c.received = nil
	c.mu.Unlock()

	response = c.roundTrip(t, client, req, addr)

	c.mu.Lock()
	defer c.mu.Unlock()
	return c.received, response
}

// roundTrip sends the request to addr, and returns the response.
func (c *comparer) roundTrip(t *testing.T, client *http.Transport, r request, addr string) *message {
	t.Helper()
	var body io.Reader
	if r.body != "" || r.chunked {
		body = strings.NewReader(r.body)
	}
	req, err := http.NewRequestWithContext(t.Context(), r.method, "http://"+addr+r.target, body)
	if err != nil {
		t.Fatal(err)
	}

	req.Host = c.direct // the gateway sends the host of the upstream as well
	addHeaderLines(req.Header, r.header)
	if r.chunked {
		req.ContentLength = -1
		req.Body = io.NopCloser(strings.NewReader(r.body))
	}

	resp, err := client.RoundTrip(req)
	if err != nil {
		return &message{err: err.Error()}
	}
	defer resp.Body.Close()

	got := &message{line: resp.Proto + " " + resp.Status, header: resp.Header, length: resp.ContentLength}
	got.body, got.err = readBody(resp.Body)
	got.trailer = resp.Trailer
	return got
}

// addHeaderLines adds lines of the form "Name: value".
func addHeaderLines(h http.Header, lines []string) {
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		h.Add(name, value)
	}
}

// expectUnchanged runs a subtest that fails if the gateway changes the request or its response. It sends the request
// directly and through the gateway, over HTTP/1.1 and HTTP/2, and compares what both ends receive, except for
// [ignoredFields]. The default is GET /, and the response "hello".
func (c *comparer) expectUnchanged(r request) {
	c.t.Helper()
	if r.method == "" {
		r.method = "GET"
	}
	if r.target == "" {
		r.target = "/"
	}
	if r.respond == nil {
		r.respond = func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello") }
	}

	c.t.Run(r.name(), func(t *testing.T) {
		t.Helper()
		for _, route := range c.routes {
			wantRequest, wantResponse := c.send(t, route.client, r, c.direct)
			gotRequest, gotResponse := c.send(t, route.client, r, route.gateway)
			if wantRequest == nil || gotRequest == nil {
				t.Errorf("%s: the upstream received no request; the client received %+v", r, gotResponse)
				continue
			}

			inRequest := differences("request", wantRequest, gotRequest)
			inResponse := differences("response", wantResponse, gotResponse)
			for _, difference := range append(inRequest, inResponse...) {
				t.Errorf("%s: %s: %s", wantResponse.line, r, difference)
			}
		}
	})
}

// name returns the name of the request's subtest.
func (r request) name() string {
	parts := []any{r.method, r.target, r.header, r.label}
	if r.body != "" {
		parts = append(parts, len(r.body), "bytes")
	}
	if r.chunked {
		parts = append(parts, "chunked")
	}
	return testutil.CaseName(parts...)
}

// String identifies the request in error messages.
func (r request) String() string {
	return fmt.Sprintf("%s %.60s %.80q body %d chunked %t", r.method, r.target, r.header, len(r.body), r.chunked)
}

// differences returns how two messages differ, except for the documented differences.
func differences(kind string, want, got *message) (found []string) {
	check := func(part string, want, got any) {
		if fmt.Sprint(want) != fmt.Sprint(got) {
			found = append(found, fmt.Sprintf("the %s's %s is %v through the gateway and %v without it",
				kind, part, got, want))
		}
	}

	check("first line", want.line, got.line)
	check("error", want.err, got.err)
	if want.err == "" { // "differences: broken answers": how much of one arrives
		check("body", want.body, got.body)
	}
	check("header", headerLines(want.header), headerLines(got.header))
	check("trailer", headerLines(want.trailer), headerLines(got.trailer))
	if !gatewayAddedLength(want, got) {
		check("length", want.length, got.length)
	}
	return found
}

// ignoredFields are the header fields that may differ.
func ignoredFields() []string {
	return []string{
		// "differences: added fields"
		"X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Port", "X-Forwarded-Proto", "X-Real-Ip",
		"X-Request-Id", "Traceparent", "Tracestate", "Date",
		// "differences: this hop only"
		"Connection", "Expect", "Keep-Alive", "Te", "Upgrade",
		// compared as the length and the trailer of the message
		"Content-Length", "Trailer",
	}
}

// headerLines returns the lines of a header that must not differ, sorted by name.
func headerLines(h http.Header) []string {
	var out []string
	for name, values := range h {
		if slices.Contains(ignoredFields(), name) {
			continue
		}
		for _, value := range values {
			if name == "Content-Type" && value == "" {
				continue // "differences: header fields"
			}
			out = append(out, name+": "+value)
		}
	}

	slices.SortStableFunc(out, func(a, b string) int {
		nameA, _, _ := strings.Cut(a, ":")
		nameB, _, _ := strings.Cut(b, ":")
		return strings.Compare(nameA, nameB)
	})
	return out
}

// gatewayAddedLength is "differences: framing": the gateway reads a small body completely and adds its
// length if it had none.
func gatewayAddedLength(want, got *message) bool {
	matchesBody := got.length == int64(len(got.body)) || strings.HasPrefix(got.body, fmt.Sprint(got.length, " bytes"))
	return want.length == -1 && got.length >= 0 && matchesBody
}
