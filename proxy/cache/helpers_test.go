package cache_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

const (
	KiB = 1 << 10
	MiB = 1 << 20

	// unknownLength is the size of a body stream without a Content-Length.
	unknownLength = -1
)

// forwardFunc plays the upstream of a [gateway]: it fills in the response to a request, or fails.
type forwardFunc = func(*fasthttp.Request, *fasthttp.Response) error

// newStaleIfErrorGateway returns a gateway with a cache of 1 MiB. When the upstream fails, its policy allows responses
// that have been stale for up to an hour. That applies only to responses that had a lifetime.
func newStaleIfErrorGateway(upstream forwardFunc) *gateway {
	proxy := newGateway(1*MiB, upstream)
	proxy.policy.StaleIfError = time.Hour
	return proxy
}

// client is one request to a gateway. Its results are valid once done is closed.
type client struct {
	request    fasthttp.Request
	disconnect context.CancelFunc
	done       chan struct{}

	outcome  cache.Outcome
	response fasthttp.Response
	err      error
	took     time.Duration // until the header of the response, or the error
}

// newClient parses a request, and returns the function that sends it.
func newClient(t *testing.T, proxy *gateway, lines []string) (c *client, run func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	c = &client{disconnect: cancel, done: make(chan struct{})}

	text := strings.Join(lines, "\n") + "\n\n"
	text = strings.Replace(text, "\n", " HTTP/1.1\nHost: shop.example\n", 1)
	text = strings.ReplaceAll(text, "\n", "\r\n")
	if err := c.request.Read(bufio.NewReader(strings.NewReader(text))); err != nil {
		t.Fatalf("parsing %q: %v", text, err)
	}

	return c, func() {
		defer close(c.done)
		began := time.Now()
		result, err := proxy.respond(ctx, &c.request, &c.response)
		c.outcome = result.Outcome
		c.err = err
		c.took = time.Since(began)
	}
}

// send sends a request, given as a method with a path and then header lines. It returns when the header of the response
// has arrived. A streamed body stays unread until the test asks for it.
func send(t *testing.T, proxy *gateway, lines ...string) *client {
	t.Helper()
	c, run := newClient(t, proxy, lines)
	run()
	return c
}

// sendAndSettle calls [send], and then lets the cache do its background work, such as a revalidation.
func sendAndSettle(t *testing.T, proxy *gateway, lines ...string) *client {
	t.Helper()
	c := send(t, proxy, lines...)
	synctest.Wait()
	return c
}

// start is like [send], but returns as soon as the request has to wait. No time passes.
func start(t *testing.T, proxy *gateway, lines ...string) *client {
	t.Helper()
	return startMany(t, proxy, 1, lines...)[0]
}

// startMany is [start] for n equal requests. The first one arrives before the others, so it leads if they collapse.
func startMany(t *testing.T, proxy *gateway, n int, lines ...string) []*client {
	t.Helper()
	var clients []*client
	for i := range n {
		c, run := newClient(t, proxy, lines)
		clients = append(clients, c)
		go run()
		if i == 0 {
			synctest.Wait()
		}
	}
	synctest.Wait()
	return clients
}

func (c *client) wait() { <-c.done }

func (c *client) status() int { return c.response.StatusCode() }

// readBody reads the body to its end.
func (c *client) readBody() string { return string(c.response.Body()) }

// closeBody gives up the rest of a streamed body.
func (c *client) closeBody() { _ = c.response.CloseBodyStream() }

// header returns all values of a response header, separated by spaces.
func (c *client) header(name string) string {
	return string(bytes.Join(c.response.Header.PeekAll(name), []byte(" ")))
}

// outcomes counts clients by how their requests ended.
type outcomes struct{ hit, stale, miss, collapsed, other, failed int }

// waitForAll waits until each client has a response header or an error.
func waitForAll(clients []*client) outcomes {
	var count outcomes
	for _, c := range clients {
		c.wait()
		switch {
		case c.err != nil:
			count.failed++
		case c.outcome == cache.Hit:
			count.hit++
		case c.outcome == cache.Stale:
			count.stale++
		case c.outcome == cache.Miss:
			count.miss++
		case c.outcome == cache.Collapsed:
			count.collapsed++
		default:
			count.other++
		}
	}
	return count
}

// isStored reports whether a GET of the path is a hit. It never reaches the upstream.
func isStored(t *testing.T, proxy *gateway, path string) bool {
	t.Helper()
	return send(t, proxy, "GET "+path, "Cache-Control: only-if-cached").outcome == cache.Hit
}

const (
	// upstreamBody is the body, of 20 bytes, in the responses of [script] and [respondOK].
	upstreamBody = "body of the upstream"

	// closedConnection takes the place of a response if the upstream fails without one.
	closedConnection = "closed connection"
)

// okWith returns the text of a 200 response with these header lines.
func okWith(headers ...string) string {
	return strings.Join(append([]string{"200 OK"}, headers...), "\n")
}

// fillResponse parses a status and header lines into resp, and adds upstreamBody if the status allows a body.
func fillResponse(resp *fasthttp.Response, text string) error {
	if text == closedConnection {
		return errors.New("connection reset")
	}

	body := upstreamBody
	if strings.HasPrefix(text, "304") || strings.HasPrefix(text, "204") {
		body = ""
	}
	if !strings.Contains(text, "Content-Length") {
		text += "\nContent-Length: " + strconv.Itoa(len(body))
	}

	raw := "HTTP/1.1 " + strings.ReplaceAll(text, "\n", "\r\n") + "\r\n\r\n" + body
	return resp.Read(bufio.NewReader(strings.NewReader(raw)))
}

// script is an upstream that sends the given responses one after the other, and then a plain 200 OK for each request.
type script struct {
	mu        sync.Mutex
	responses []string            // each is a status and header lines, or closedConnection
	requests  []*fasthttp.Request // what it has received
}

// forward is the script's [forwardFunc].
func (s *script) forward(r *fasthttp.Request, resp *fasthttp.Response) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	received := &fasthttp.Request{}
	r.CopyTo(received)
	s.requests = append(s.requests, received)

	next := "200 OK"
	if len(s.responses) > 0 {
		next = s.responses[0]
		s.responses = s.responses[1:]
	}
	return fillResponse(resp, next)
}

// respondOK returns an upstream that sends a 200 with these header lines. A request gets another response if it has
// the header that [upstreamSends] returns.
func respondOK(headers ...string) forwardFunc {
	return func(r *fasthttp.Request, resp *fasthttp.Response) error {
		if other := string(r.Header.Peek("Respond")); other != "" {
			return fillResponse(resp, strings.ReplaceAll(other, "|", "\n"))
		}
		return fillResponse(resp, okWith(headers...))
	}
}

// upstreamSends returns a request header that the cache ignores. If the request reaches the upstream of [respondOK],
// that sends this status and these header lines instead of its usual response.
func upstreamSends(lines ...string) string {
	return "Respond: " + strings.ReplaceAll(strings.Join(lines, "\n"), "\n", "|")
}

// cookieThatHangs is the request header that makes the upstream of [respondOrHang] hang. Like any cookie, it counts as
// credentials, so its request shares only public responses.
const cookieThatHangs = "Cookie: hang"

// respondOrHang is like [respondOK], but requests with cookieThatHangs fail with a timeout after 30 s.
func respondOrHang(headers ...string) forwardFunc {
	return func(r *fasthttp.Request, resp *fasthttp.Response) error {
		if string(r.Header.Peek("Cookie")) == "hang" {
			time.Sleep(30 * time.Second)
			return errors.New("timed out")
		}
		return respondOK(headers...)(r, resp)
	}
}

// streamAtOnce returns an upstream whose body is a stream of the given size in bytes, without any pause.
func streamAtOnce(cacheControl string, size int) forwardFunc {
	return func(_ *fasthttp.Request, resp *fasthttp.Response) error {
		resp.Header.Set("Cache-Control", cacheControl)
		resp.SetBodyStream(strings.NewReader(strings.Repeat("a", size)), size)
		return nil
	}
}

// respondWithTags is an upstream whose responses are fresh for a day. /items/7 has the tags "items" and "7".
func respondWithTags(r *fasthttp.Request, resp *fasthttp.Response) error {
	resp.Header.Set("Cache-Control", "max-age=86400")
	resp.Header.Set("Surrogate-Key", "items "+strings.TrimPrefix(string(r.URI().Path()), "/items/"))
	return nil
}

// delayUpstream makes the gateway's upstream take the given time for each request. It returns a counter of requests.
func delayUpstream(proxy *gateway, latency time.Duration) *atomic.Int32 {
	requests := new(atomic.Int32)
	forward := proxy.forward
	proxy.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
		requests.Add(1)
		time.Sleep(latency)
		return forward(r, resp)
	}
	return requests
}

// expectRequests checks how many requests the upstream has counted.
func expectRequests(t *testing.T, requests *atomic.Int32, want int32) {
	t.Helper()
	if got := requests.Load(); got != want {
		t.Errorf("the upstream got %d requests, want %d", got, want)
	}
}

// date returns the HTTP date that is the given number of seconds after the start of a test with a fake clock.
func date(seconds int) string {
	return time.Date(2000, 1, 1, 0, 0, seconds, 0, time.UTC).Format(http.TimeFormat)
}
