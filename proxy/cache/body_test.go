package cache_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// pausingBody is a body that arrives in two parts, with 30 seconds between them.
type pausingBody struct {
	parts     []string
	end       error // what Read returns after the parts
	isClosed  atomic.Bool
	hasPaused bool
}

func (s *pausingBody) Read(p []byte) (int, error) {
	if len(s.parts) == 0 {
		return 0, s.end
	}
	if len(s.parts) == 1 && !s.hasPaused {
		s.hasPaused = true
		time.Sleep(30 * time.Second)
	}
	n := copy(p, s.parts[0])
	s.parts[0] = s.parts[0][n:]
	if s.parts[0] == "" {
		s.parts = s.parts[1:]
	}
	return n, nil
}

func (s *pausingBody) Close() error {
	if s.isClosed.Swap(true) {
		panic("the connection to the upstream was released twice")
	}
	return nil
}

// The two halves of the 80,000 bytes that a [pausingUpstream] sends.
var (
	firstHalf  = strings.Repeat("a", 40_000)
	secondHalf = strings.Repeat("b", 40_000)
)

// pausingUpstream sends the header and firstHalf at once, and secondHalf 30 s later.
type pausingUpstream struct {
	cacheControl  string
	contentLength int
	bodyErr       error // if it is set, the body ends with this error

	mu     sync.Mutex
	bodies []*pausingBody // one for each request
}

// forward is the upstream's [forwardFunc].
func (u *pausingUpstream) forward(_ *fasthttp.Request, resp *fasthttp.Response) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	body := &pausingBody{parts: []string{firstHalf, secondHalf}, end: cmp.Or(u.bodyErr, io.EOF)}
	u.bodies = append(u.bodies, body)

	resp.Header.Set("Cache-Control", u.cacheControl)
	resp.SetBodyStream(body, u.contentLength)
	return nil
}

func (u *pausingUpstream) requests() int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return len(u.bodies)
}

// expectBodiesClosed checks that no connection to the upstream has leaked.
func (u *pausingUpstream) expectBodiesClosed(t *testing.T) {
	t.Helper()
	u.mu.Lock()
	defer u.mu.Unlock()
	for i, body := range u.bodies {
		if !body.isClosed.Load() {
			t.Errorf("the connection of request %d was not released", i)
		}
	}
}

// A body of 80,000 bytes takes 30 s. Its leader gets each part as it arrives. A second client shares the body if it can
// be stored, and otherwise sends a request of its own.
func TestStreamedBodyIsSharedOnlyIfItCanBeStored(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		upstream *pausingUpstream
		maxBody  int

		wantSecond       cache.Outcome
		wantSecondAtOnce bool // the header already shows that waiting is useless
		wantRequests     int
	}{
		{
			name:         "stored",
			upstream:     &pausingUpstream{cacheControl: "max-age=86400", contentLength: 80_000},
			maxBody:      80_000,
			wantSecond:   cache.Collapsed,
			wantRequests: 1,
		},
		{
			name:         "stored, without a known length",
			upstream:     &pausingUpstream{cacheControl: "max-age=86400", contentLength: unknownLength},
			maxBody:      80_000,
			wantSecond:   cache.Collapsed,
			wantRequests: 1,
		},
		{
			name:             "too large",
			upstream:         &pausingUpstream{cacheControl: "max-age=86400", contentLength: 80_000},
			maxBody:          79_999,
			wantSecond:       cache.Miss,
			wantSecondAtOnce: true,
			wantRequests:     2,
		},
		{
			name:         "too large, which is known late",
			upstream:     &pausingUpstream{cacheControl: "max-age=86400", contentLength: unknownLength},
			maxBody:      79_999,
			wantSecond:   cache.Miss,
			wantRequests: 2,
		},
		{
			name: "the last byte is missing",
			upstream: &pausingUpstream{
				cacheControl:  "max-age=86400",
				contentLength: 80_001,
				bodyErr:       io.ErrUnexpectedEOF,
			},
			maxBody:      100_000,
			wantSecond:   cache.Miss,
			wantRequests: 2,
		},
		{
			name:             "private",
			upstream:         &pausingUpstream{cacheControl: "private", contentLength: 80_000},
			maxBody:          80_000,
			wantSecond:       cache.Miss,
			wantSecondAtOnce: true,
			wantRequests:     2,
		},
		{
			name:             "without a lifetime",
			upstream:         &pausingUpstream{cacheControl: "stale-if-error=60", contentLength: 80_000},
			maxBody:          80_000,
			wantSecond:       cache.Miss,
			wantSecondAtOnce: true,
			wantRequests:     2,
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := test.upstream
				proxy := newGateway(4*MiB, upstream.forward) // would store up to 128 KiB, so maxBody decides
				proxy.policy.MaxBody = test.maxBody

				// The leader reads the start of the body, and then stalls.
				leader := send(t, proxy, "GET /")
				body := leader.response.BodyStream()
				if n, err := body.Read(make([]byte, 10)); n != 10 || err != nil || leader.took != 0 {
					t.Errorf("the leader got %d bytes after %s (error %v), want 10 at once", n, leader.took, err)
				}

				time.Sleep(time.Second) // the second half is still 29 s away
				second := send(t, proxy, "GET /")
				if second.outcome != test.wantSecond {
					t.Errorf("the second client got a %s, want a %s", second.outcome, test.wantSecond)
				}
				if test.wantSecondAtOnce && second.took > 0 {
					t.Errorf("the second client waited %s for a response that it cannot have", second.took)
				}
				if test.wantSecond == cache.Collapsed && second.readBody() != firstHalf+secondHalf {
					t.Errorf("the second client got %d bytes, want the whole body", len(second.readBody()))
				}
				second.closeBody()

				// The leader still gets all that the upstream has sent.
				rest, err := io.ReadAll(body)
				if len(rest) != 80_000-10 || !errors.Is(err, upstream.bodyErr) {
					t.Errorf("the leader got %d more bytes and the error %v, want 79990 and %v",
						len(rest), err, upstream.bodyErr)
				}

				leader.closeBody()
				leader.closeBody()  // a second time must be harmless
				proxy.cache.Close() // waits for the fetches to end
				upstream.expectBodiesClosed(t)
				if got := upstream.requests(); got != test.wantRequests {
					t.Errorf("the upstream got %d requests, want %d", got, test.wantRequests)
				}
			})
		})
	}
}

func TestDisconnectEndsTheReadOfASilentBodyAndAbortsTheFetch(t *testing.T) {
	t.Parallel()
	// The client reads a cacheable body through the cache, and a private one directly from the upstream.
	for _, cacheControl := range []string{"max-age=60", "private"} {
		t.Run(cacheControl, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				aborted := make(chan struct{})
				proxy := newGateway(4*MiB, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
					resp.Header.Set("Cache-Control", cacheControl)
					resp.SetBodyStream(silent(aborted), unknownLength)
					return nil
				})
				proxy.abort = sync.OnceFunc(func() { close(aborted) })
				defer proxy.cache.Close()

				client := send(t, proxy, "GET /")
				readErr := make(chan error)
				go func() {
					_, err := io.Copy(io.Discard, client.response.BodyStream())
					readErr <- err
				}()
				synctest.Wait() // until the read blocks

				client.disconnect()

				if err := <-readErr; err == nil {
					t.Error("the client has disconnected, but its response is complete")
				}
				client.closeBody()
				<-aborted // otherwise, synctest reports a deadlock
			})
		})
	}
}

// silent is a body that sends nothing until the request is aborted.
type silent <-chan struct{}

func (s silent) Read([]byte) (int, error) {
	<-s
	return 0, context.Canceled
}

func TestResponseWithTrailersIsPassedOnButNotStored(t *testing.T) {
	t.Parallel()
	for _, cacheControl := range []string{"max-age=60", "private"} {
		t.Run(cacheControl, func(t *testing.T) {
			proxy := newGateway(4*MiB, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
				resp.Header.Set("Cache-Control", cacheControl)
				resp.SetBodyStream(&withTrailer{Reader: strings.NewReader("body"), h: &resp.Header}, unknownLength)
				return nil
			})
			defer proxy.cache.Close()

			for i := range 2 { // the second request would be a hit if the first response were stored
				client := send(t, proxy, "GET /")
				body := client.readBody()
				trailer := client.header("X-Checksum")

				if client.outcome != cache.Miss || body != "body" || trailer != "1" {
					t.Errorf(`request %d: got a %s with the body %q and the trailer %q, want a miss, "body" and "1"`,
						i, client.outcome, body, trailer)
				}
			}
		})
	}
}

// withTrailer is a body that adds the trailer "X-Checksum: 1" to its header when it ends.
type withTrailer struct {
	io.Reader
	h *fasthttp.ResponseHeader
}

func (s *withTrailer) Read(p []byte) (int, error) {
	n, err := s.Reader.Read(p)
	if err == io.EOF {
		_ = s.h.AddTrailer("X-Checksum")
		s.h.Set("X-Checksum", "1")
	}
	return n, err
}

// An eighth of 8 MiB holds five bodies of 200 KiB. Further ones are passed on without being stored.
func TestBodiesThatAreBeingReceivedUseAnEighthOfTheMemory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const size = 200 * KiB
		proxy := newGateway(8*MiB, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=86400")
			halves := []string{strings.Repeat("a", size/2), strings.Repeat("b", size/2)}
			resp.SetBodyStream(&pausingBody{parts: halves, end: io.EOF}, size)
			return nil
		})
		defer proxy.cache.Close()

		// Seven downloads begin, and their clients read nothing. Each body has arrived after 30 s.
		var clients []*client
		for _, path := range []string{"/1", "/2", "/3", "/4", "/5", "/6", "/7"} {
			client := send(t, proxy, "GET "+path)
			if client.err != nil {
				t.Fatal(client.err)
			}
			clients = append(clients, client)
		}
		time.Sleep(time.Minute)
		if !isStored(t, proxy, "/1") {
			t.Error("the first body is not stored")
		}
		if isStored(t, proxy, "/6") {
			t.Error("the sixth body is stored, so more than an eighth of the memory is used")
		}

		// The five bodies count for as long as their clients have not read them.
		clients = append(clients, send(t, proxy, "GET /8"))
		time.Sleep(time.Minute)
		if isStored(t, proxy, "/8") {
			t.Error("the memory of a body was released, although its slow client still needs it")
		}

		// All clients get their whole body, which makes room again.
		for i, client := range clients {
			if got := len(client.readBody()); got != size {
				t.Errorf("client %d got %d bytes, want %d", i, got, size)
			}
		}
		last := send(t, proxy, "GET /6")
		time.Sleep(time.Minute)
		if !isStored(t, proxy, "/6") {
			t.Error("the memory was not released")
		}
		if got := len(last.readBody()); got != size {
			t.Errorf("the last client got %d bytes, want %d", got, size)
		}
	})
}

// No client reads the body that is fetched for a conditional request, or for a revalidation in the background. The
// cache must still receive it to its end, and close it.
func TestCacheReceivesBodiesThatNoClientReads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var isPrivate atomic.Bool
		upstream := &pausingUpstream{cacheControl: "max-age=60, stale-while-revalidate=600", contentLength: 80_000}
		proxy := newGateway(4*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			err := upstream.forward(r, resp)
			resp.Header.Set("Etag", `"a"`)
			if isPrivate.Load() {
				resp.Header.Set("Cache-Control", "private")
			}
			return err
		})
		proxy.abort = func() { t.Error("the request was aborted, although the cache needs the response") }
		defer proxy.cache.Close()

		// The 304 is held back for the 30 s that the body takes, so that the client's limits count the fetch.
		first := send(t, proxy, "GET /", `If-None-Match: "a"`)
		if first.outcome != cache.Miss || first.err != nil || first.status() != 304 {
			t.Errorf("got a %s with status %d (error %v), want a miss with 304",
				first.outcome, first.status(), first.err)
		}
		if got := proxy.cache.Stats().Bytes; got < 80_000 {
			t.Errorf("the client has its 304 when the cache has %d bytes, want the whole body", got)
		}

		// Clients come at 40, 80 and 120 s. The second one finds the response stale, and starts a revalidation.
		time.Sleep(40*time.Second - first.took)
		// Their ETag does not match, so they get the body. The revalidation has ended before the third one comes.
		for _, want := range []cache.Outcome{cache.Hit, cache.Stale, cache.Hit} {
			client := send(t, proxy, "GET /", `If-None-Match: "b"`)
			if client.outcome != want || client.err != nil || client.status() != 200 {
				t.Errorf("got a %s with status %d (error %v), want a %s with 200",
					client.outcome, client.status(), client.err, want)
			}
			if got, stored := len(client.readBody()), proxy.cache.Stats().Bytes; got != 80_000 || stored < 80_000 {
				t.Errorf("%s: the client got %d bytes and the cache has %d, want the whole body", want, got, stored)
			}
			time.Sleep(40 * time.Second)
		}

		// The next revalidation yields a body that is of no use to anybody. It is closed like the others.
		isPrivate.Store(true) // at 160 s; the response has been stale since 140 s
		time.Sleep(40 * time.Second)
		sendAndSettle(t, proxy, "GET /")
		upstream.expectBodiesClosed(t)
	})
}

// Each write to a client has a time limit. With one large write, a slow client would miss it. So a body above 64 KiB
// (maxWhole) is written in parts of 32 KiB (partSize).
func TestLargeBodiesAreWrittenInParts(t *testing.T) {
	t.Parallel()
	proxy := newGateway(8*MiB, streamAtOnce("max-age=60", 200*KiB))
	defer proxy.cache.Close()

	for _, want := range []cache.Outcome{cache.Miss, cache.Hit} {
		client := send(t, proxy, "GET /")
		var writes largestWrite
		n, err := client.response.BodyStream().(io.WriterTo).WriteTo(&writes)
		client.closeBody()

		if client.outcome != want || n != 200*KiB || err != nil {
			t.Errorf("got a %s with %d bytes (error %v), want a %s with 200 KiB", client.outcome, n, err, want)
		}
		if writes.size > 32*KiB {
			t.Errorf("a %s has a write of %d bytes, want at most 32 KiB", want, writes.size)
		}
	}
}

// largestWrite is a writer that remembers only the size of its largest write.
type largestWrite struct{ size int }

func (w *largestWrite) Write(b []byte) (int, error) {
	w.size = max(w.size, len(b))
	return len(b), nil
}

// The last byte is held back until the response is stored, even if middleware has read the start of the body.
func TestLastByteIsNotSentAtOnce(t *testing.T) {
	t.Parallel()
	const body = "0123456789"
	for _, alreadyRead := range []int{0, 3} {
		t.Run(fmt.Sprint(alreadyRead, " bytes read"), func(t *testing.T) {
			proxy := newGateway(8*MiB, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
				resp.Header.Set("Cache-Control", "max-age=60")
				resp.SetBodyStream(strings.NewReader(body), len(body))
				return nil
			})
			defer proxy.cache.Close()
			resp := &send(t, proxy, "GET /").response
			_, _ = io.ReadFull(resp.BodyStream(), make([]byte, alreadyRead))

			var conn bufferedClient
			if err := resp.BodyWriteTo(&conn); err != nil {
				t.Fatal(err)
			}

			if want := body[alreadyRead : len(body)-1]; conn.sent != want {
				t.Errorf("%q was sent at once, want %q", conn.sent, want)
			}
			if buffered := conn.String(); buffered != "9" {
				t.Errorf("%q is in the buffer, want the last byte", buffered)
			}
		})
	}
}

// bufferedClient is like the writer of fasthttp: ReadFrom sends at once, and Write fills a buffer.
type bufferedClient struct {
	strings.Builder

	sent string
}

func (c *bufferedClient) ReadFrom(r io.Reader) (int64, error) {
	all, err := io.ReadAll(r)
	c.sent += string(all)
	return int64(len(all)), err
}

// A slow client keeps a body in memory even after its eviction.
func TestBodiesThatAreBeingSentUseAQuarterOfTheMemory(t *testing.T) {
	t.Parallel()
	proxy := newGateway(16*MiB, streamAtOnce("max-age=86400", 200*KiB))
	defer proxy.cache.Close()
	for i := range 25 {
		send(t, proxy, fmt.Sprint("GET /", i)).readBody()
	}

	// Clients ask for the 25 stored responses, and read nothing.
	var hits []*client
	for i := range 25 {
		if client := send(t, proxy, fmt.Sprint("GET /", i)); client.outcome == cache.Hit {
			hits = append(hits, client)
		}
	}
	if want := 20; len(hits) != want { // a quarter of 16 MiB, divided by 200 KiB
		t.Fatalf("%d bodies are being sent from the cache, want %d", len(hits), want)
	}

	// A body counts once, however many clients receive it.
	if got := send(t, proxy, "GET /0").outcome; got != cache.Hit {
		t.Errorf("another client of the first body got a %s, want a hit", got)
	}

	// A client that leaves makes room for another body.
	hits[19].closeBody()
	if got := send(t, proxy, "GET /24").outcome; got != cache.Hit { // one of the five that found no room
		t.Errorf("there is memory again, but the next client got a %s", got)
	}
}

// A response without a lifetime is not shared. Its header shows that, so nobody needs to wait 30 s for its body.
func TestNobodyWaitsForABodyOfSomebodyElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := &pausingUpstream{cacheControl: "stale-if-error=60", contentLength: 80_000}
		proxy := newGateway(4*MiB, upstream.forward)
		defer proxy.cache.Close()
		delayUpstream(proxy, time.Second)

		leader := start(t, proxy, "GET /")
		waiter := send(t, proxy, "GET /")
		leader.wait()

		// The waiter needs a second for the leader's header, and another for its own.
		if leader.took != time.Second || waiter.took != 2*time.Second {
			t.Errorf("the leader waited %s and the waiter %s, want 1s and 2s", leader.took, waiter.took)
		}
		leader.readBody() // lets both requests end
		waiter.readBody()
	})
}
