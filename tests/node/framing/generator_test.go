package framing

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// request is a generated request, together with what it means.
type request struct {
	id      string // SEED.POSITION; it is in the path and in X-Request-ID
	route   route
	answer  answer
	method  string
	version string
	body    string // without the framing

	verdict     verdict
	oddity      string // what is unusual about the request, if anything
	asksToClose bool
	expects     bool // it has "Expect: 100-continue"

	header     string // as it is sent
	framedBody string // as it is sent

	waitsForContinue bool // the client sends the body after the first response, which can be an interim one
	isPipelined      bool // the client sends it without waiting for the previous response
}

// script is what a client sends on one connection.
type script struct {
	seed      uint64
	requests  []*request
	writeSize int // the client splits what it sends into writes of up to this many bytes
}

func (r *request) target() string { return r.route.prefix + "/" + r.id + "?" + string(r.answer) }

func (r *request) isHTTP10() bool { return r.version == "HTTP/1.0" }

func (r *request) isTooLarge() bool { return len(r.body) > r.route.maxBodyBytes }

// isAnswered reports whether the upstream gives the response, and with one of these answers.
func (r *request) isAnswered(answers ...answer) bool {
	return r.route.isProxied && !r.isTooLarge() && slices.Contains(answers, r.answer)
}

// breaksOff reports whether the upstream ends its response too early.
func (r *request) breaksOff() bool {
	return r.method != "HEAD" && r.isAnswered(cutSmall, cutLarge, cutChunked)
}

// mayEndConnection reports whether the gateway may close the connection although it has read the whole request.
func (r *request) mayEndConnection() bool {
	needsCloseAsEnd := r.isHTTP10() && r.isAnswered(inChunks, untilClose, cutChunked)
	return r.asksToClose || needsCloseAsEnd || r.breaksOff() || r.isAnswered(switchProtocols)
}

// String shows the request in a failure message.
func (r *request) String() string {
	return fmt.Sprintf("%s request %.200q with the body %.80q (%d bytes, %s)",
		r.verdict, r.header, r.framedBody, len(r.body), cmp.Or(r.oddity, "no oddity"))
}

// generator makes the random choices for one script.
type generator struct{ *rand.Rand }

func (g generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func (g generator) pick[T any](choices ...T) T { return choices[g.IntN(len(choices))] }

// generate returns the script of a seed: up to four random requests, and a plain one that shows whether the connection
// is still in use. Each request has at most one oddity.
func generate(seed uint64, routes []route) script {
	g := generator{rand.New(rand.NewPCG(seed, 0))}
	s := script{seed: seed, writeSize: g.pick(1<<20, 1<<20, 4096, 100, 3)}
	pipelines := !g.oneIn(3)

	count := 1 + g.IntN(4)
	for position := range count {
		r := g.request(fmt.Sprint(seed, ".", position), g.pick(routes...))
		s.requests = append(s.requests, r)
		if r.verdict == incomplete || r.answer == switchProtocols {
			break
		}
		if position == count-1 {
			s.requests = append(s.requests, plainRequest(fmt.Sprint(seed, ".", count), routes[0]))
		}
	}

	// If a server closes a socket with unread input, the kernel drops the responses that it has not sent yet. So a
	// request that can end the connection is not part of a pipeline.
	for i := 1; i < len(s.requests); i++ {
		previous := s.requests[i-1]
		r := s.requests[i]
		r.isPipelined = pipelines && !previous.waitsForContinue && !previous.mayEndConnection() && !r.breaksOff()
	}
	return s
}

func plainRequest(id string, to route) *request {
	r := &request{id: id, route: to, answer: small, method: "GET", version: "HTTP/1.1", verdict: valid}
	r.header = "GET " + r.target() + " HTTP/1.1\r\nHost: a\r\nX-Request-ID: " + id + "\r\n\r\n"
	return r
}

func (g generator) request(id string, to route) *request {
	r := &request{
		id:      id,
		route:   to,
		answer:  g.pick(small, small, g.pick(answers...)),
		method:  g.pick("GET", "GET", "HEAD", "POST", "POST", "POST", "PUT", "PROPFIND"),
		version: g.pick("HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.0"),
		verdict: valid,
	}
	if r.answer == switchProtocols {
		g.makeHandshake(r)
		return r
	}

	start := "{method} {target} {version}\r\nHost: a\r\n"
	lines := "X-Request-ID: " + id + "\r\n"
	isTruncated := false

	var rest string // the end of the header, and the body
	switch g.IntN(10) {
	case 0:
		start = r.take(g.pick(oddStarts...))
		rest = g.body(r)
	case 1:
		lines += r.take(g.pick(oddLines...))
		rest = g.body(r)
	case 2:
		r.version = "HTTP/1.1"
		r.body = "hello"
		rest = r.take(g.pick(oddLengths...))
	case 3:
		r.version = "HTTP/1.1"
		before := g.content(id, g.pick(0, 0, 10, 9000))
		r.body = before + "hello"
		rest = "Transfer-Encoding: chunked\r\n\r\n" + g.chunks(before) + r.take(g.pick(oddChunks...))
	case 4:
		isTruncated = g.oneIn(2)
		rest = g.body(r)
	default:
		rest = g.body(r)
	}

	start = strings.NewReplacer("{method}", r.method, "{target}", r.target(), "{version}", r.version).Replace(start)
	r.header = start + g.options(r) + lines
	if end, body, found := strings.Cut("\r\n"+rest, "\r\n\r\n"); found {
		r.header += (end + "\r\n\r\n")[len("\r\n"):]
		r.framedBody = body
	} else {
		r.header += rest
	}

	if r.verdict == invalid || r.verdict == invalidBody {
		r.framedBody += "GET /buffered/smuggled HTTP/1.1\r\nHost: a\r\n\r\n"
	}
	if isTruncated {
		g.truncate(r)
	}
	r.waitsForContinue = r.expects && !r.isHTTP10() && r.verdict == valid && g.oneIn(2)
	return r
}

// take records the oddity of a request, and returns its text.
func (r *request) take(odd oddity) string {
	r.verdict = odd.verdict
	r.oddity = fmt.Sprintf("%.70q (%d bytes)", odd.text, len(odd.text))
	return odd.text
}

// options returns the header lines about the connection and about interim responses.
func (g generator) options(r *request) (lines string) {
	switch {
	case g.oneIn(15):
		r.asksToClose = true
		lines = g.pick("Connection: close\r\n", "connection: Close\r\n", "Connection: keep-alive, close\r\n")
	case r.isHTTP10() && g.oneIn(4):
		r.asksToClose = true
	case r.isHTTP10(), g.oneIn(10):
		lines = g.pick("Connection: keep-alive\r\n", "Connection: Keep-Alive\r\n")
	}

	if g.oneIn(6) {
		r.expects = true
		lines += g.pick("Expect: 100-continue\r\n", "expect: 100-Continue\r\n")
	}
	if r.answer == earlyHints {
		lines += "Sec-Fetch-Mode: navigate\r\n" // only browsers get them
	}
	return lines
}

// body chooses a body, and returns it with the header line that announces it.
func (g generator) body(r *request) string {
	usuallyHasNone := r.method == "GET" || r.method == "HEAD"
	if g.oneIn(8) != usuallyHasNone {
		return "\r\n"
	}

	// The gateway reads 8 KiB before it routes a request, and skips up to 256 KiB that a route has not read.
	limit := g.pick(8<<10, 8<<10, 8<<10, smallBodyLimit, smallBodyLimit, g.pick(256<<10, largeBodyLimit))
	r.body = g.content(r.id, g.pick(0, g.IntN(200), g.IntN(200), limit-1, limit, limit+1))

	if r.isHTTP10() || g.oneIn(2) {
		return fmt.Sprintf("Content-Length: %d\r\n\r\n%s", len(r.body), r.body)
	}
	return "Transfer-Encoding: chunked\r\n\r\n" + g.chunks(r.body) + "0\r\n\r\n"
}

// content returns the data of a body. Half of all bodies consist of requests, which must never be served.
func (g generator) content(id string, size int) string {
	format := g.pick("GET /buffered/smuggled?%s-%d HTTP/1.1\r\nHost: a\r\n\r\n", `{"request": %q, "offset": %d}`)

	var text []byte
	for len(text) < size {
		text = fmt.Appendf(text, format, id, len(text))
	}
	return string(text[:size])
}

// chunks returns data as chunks, without the last and empty one.
func (g generator) chunks(data string) string {
	format := g.pick("%x\r\n%s\r\n", "%X\r\n%s\r\n", "%08x\r\n%s\r\n", "%x;a=b\r\n%s\r\n")
	maxSize := 1 + len(data)/g.pick(1, 3, 50)

	var text []byte
	for data != "" {
		size := min(1+g.IntN(maxSize), len(data))
		text = fmt.Appendf(text, format, size, data[:size])
		data = data[size:]
	}
	return string(text)
}

// truncate cuts off the end of a request, often just a few bytes.
func (g generator) truncate(r *request) {
	r.verdict = incomplete
	cut := func(text string) string { return text[:max(0, len(text)-1-g.IntN(g.pick(5, len(text))))] }

	if r.framedBody != "" && !g.oneIn(4) {
		r.oddity = "a truncated body"
		r.framedBody = cut(r.framedBody)
		return
	}
	r.oddity = "a truncated header"
	r.header = cut(r.header)
	r.framedBody = ""
}

// makeHandshake turns r into the handshake of a WebSocket. The first message does not wait for the response.
func (g generator) makeHandshake(r *request) {
	r.method = "GET"
	r.version = "HTTP/1.1"
	r.oddity = "a WebSocket"
	r.header = "GET " + r.target() + " HTTP/1.1\r\nHost: a\r\nX-Request-ID: " + r.id + "\r\n" +
		"Connection: Upgrade\r\nUpgrade: websocket\r\n" +
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"

	if r.route.isProxied {
		r.framedBody = g.content(r.id, messageSize)
	}
}
