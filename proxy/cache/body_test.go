package cache_test

import (
	"context"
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

// stream is a body that arrives in two parts, with 30 seconds between them.
type stream struct {
	parts     []string
	end       error
	isClosed  atomic.Bool
	hasPaused bool
}

func (s *stream) Read(p []byte) (int, error) {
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

func (s *stream) Close() error {
	if s.isClosed.Swap(true) {
		panic("the connection to the upstream was released twice")
	}
	return nil
}

// streaming returns an upstream that sends a new stream for each request.
func streaming(
	cacheControl string, size int, newStream func() *stream,
) (forward func(*fasthttp.Request, *fasthttp.Response) error, sent func() []*stream) {
	var mu sync.Mutex
	var all []*stream
	forward = func(_ *fasthttp.Request, resp *fasthttp.Response) error {
		mu.Lock()
		defer mu.Unlock()
		s := newStream()
		all = append(all, s)
		resp.Header.Set("Cache-Control", cacheControl)
		resp.SetBodyStream(s, size)
		return nil
	}
	return forward, func() []*stream {
		mu.Lock()
		defer mu.Unlock()
		return all
	}
}

func TestStreamedBodies(t *testing.T) {
	t.Parallel()
	first := strings.Repeat("a", 40_000)
	second := strings.Repeat("b", 40_000)
	whole := func() *stream { return &stream{parts: []string{first, second}, end: io.EOF} }
	broken := func() *stream { return &stream{parts: []string{first, second}, end: io.ErrUnexpectedEOF} }
	for _, test := range []struct {
		name         string
		cacheControl string
		size         int // Content-Length
		maxBody      int
		newStream    func() *stream
		want         cache.Outcome // of a client that comes a second after the first one
		requests     int
	}{
		{
			name:         "stored",
			cacheControl: "max-age=86400",
			size:         80_000,
			maxBody:      80_000,
			newStream:    whole,
			want:         cache.Collapsed,
			requests:     1,
		},
		{
			name:         "stored, without a known length",
			cacheControl: "max-age=86400",
			size:         -1,
			maxBody:      80_000,
			newStream:    whole,
			want:         cache.Collapsed,
			requests:     1,
		},
		{
			name:         "too large",
			cacheControl: "max-age=86400",
			size:         80_000,
			maxBody:      79_999,
			newStream:    whole,
			want:         cache.Miss,
			requests:     2,
		},
		{
			name:         "too large, which is known late",
			cacheControl: "max-age=86400",
			size:         -1,
			maxBody:      79_999,
			newStream:    whole,
			want:         cache.Miss,
			requests:     3,
		},
		{
			name:         "broken",
			cacheControl: "max-age=86400",
			size:         80_001,
			maxBody:      100_000,
			newStream:    broken,
			want:         cache.Miss,
			requests:     2,
		},
		{
			name:         "private",
			cacheControl: "private",
			size:         80_000,
			maxBody:      80_000,
			newStream:    whole,
			want:         cache.Miss,
			requests:     2,
		},
		{
			name:         "without a lifetime",
			cacheControl: "stale-if-error=60",
			size:         80_000,
			maxBody:      80_000,
			newStream:    whole,
			want:         cache.Miss,
			requests:     2,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				forward, sent := streaming(test.cacheControl, test.size, test.newStream)
				g := newGateway(4<<20, forward)
				g.policy.MaxBody = test.maxBody
				c := connect(g)
				<-c.done
				body := c.response.BodyStream()
				part := make([]byte, 10)
				if n, err := body.Read(part); n != 10 || err != nil || c.took != 0 {
					t.Errorf("the leader got %d bytes after %s (error %v), want 10 at once", n, c.took, err)
				}
				time.Sleep(time.Second)
				other := connect(g) // although the first one reads no further
				<-other.done
				if other.outcome != test.want {
					t.Errorf("another client got a %s, want a %s", other.outcome, test.want)
				}
				//nolint:errorlint // it is a constant
				isKnownAtOnce := test.want == cache.Miss && test.newStream().end == io.EOF && test.size > 0
				if isKnownAtOnce && other.took > 0 {
					t.Errorf("another client has waited %s for a response that it cannot have", other.took)
				}
				if other.outcome == cache.Collapsed && string(other.response.Body()) != first+second {
					t.Errorf("another client got %d bytes", len(other.response.Body()))
				}
				_ = other.response.CloseBodyStream()
				rest, err := io.ReadAll(body)
				if isBroken := err != nil; 10+len(rest) != 80_000 || isBroken != (test.name == "broken") {
					t.Errorf("the leader got %d more bytes and the error %v", len(rest), err)
				}
				for range 2 {
					_ = c.response.CloseBodyStream()
				}
				g.cache.Close()
				for i, s := range sent() {
					if !s.isClosed.Load() {
						t.Errorf("the connection of request %d was not released", i)
					}
				}
				if len(sent()) > test.requests {
					t.Errorf("the upstream got %d requests, want %d", len(sent()), test.requests)
				}
			})
		})
	}
}

// A client that disconnects ends its Read, even if the upstream sends nothing.
func TestClientDisconnectsDuringABody(t *testing.T) {
	t.Parallel()
	for _, cacheControl := range []string{"max-age=60", "private"} {
		t.Run(cacheControl, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				isAborted := make(chan struct{})
				g := newGateway(4<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
					resp.Header.Set("Cache-Control", cacheControl)
					resp.SetBodyStream(silent(isAborted), -1)
					return nil
				})
				g.abort = sync.OnceFunc(func() { close(isAborted) })
				c := connect(g)
				<-c.done
				read := make(chan error)
				go func() {
					_, err := io.Copy(io.Discard, c.response.BodyStream())
					read <- err
				}()
				synctest.Wait()
				c.disconnect()
				if err := <-read; err == nil {
					t.Errorf("%s: the client has disconnected, but its response is complete", cacheControl)
				}
				_ = c.response.CloseBodyStream()
				<-isAborted // nobody else needs the response
				g.cache.Close()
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

// Trailers arrive after the body. A response with trailers is not stored.
func TestTrailers(t *testing.T) {
	t.Parallel()
	for _, cacheControl := range []string{"max-age=60", "private"} {
		t.Run(cacheControl, func(t *testing.T) {
			g := newGateway(4<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
				resp.Header.Set("Cache-Control", cacheControl)
				resp.SetBodyStream(&withTrailer{Reader: strings.NewReader("body"), h: &resp.Header}, -1)
				return nil
			})
			for range 2 {
				outcome, resp, _ := send(t, g, "GET")
				body := string(resp.Body())
				if outcome != cache.Miss || body != "body" || string(resp.Header.Peek("X-Checksum")) != "1" {
					t.Errorf("%s: got a %s with body %q and the headers %v",
						cacheControl, outcome, body, resp.Header.PeekKeys())
				}
			}
			g.cache.Close()
		})
	}
}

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

// Many large bodies at the same time are passed on, but only an eighth of the memory is used for them.
func TestMemoryForLargeBodies(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const size = 200 << 10
		g := newGateway(8<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=86400")
			body := &stream{parts: []string{strings.Repeat("a", size/2), strings.Repeat("b", size/2)}, end: io.EOF}
			resp.SetBodyStream(body, size)
			return nil
		})
		defer g.cache.Close()
		var responses []*fasthttp.Response
		for _, path := range []string{"/1", "/a", "/b", "/c", "/d", "/2", "/3"} {
			_, resp, err := send(t, g, "GET "+path)
			if err != nil {
				t.Fatal(err)
			}
			responses = append(responses, resp)
		}
		time.Sleep(time.Minute) // the leader reads nothing
		if !isStored(t, g, "/1") || isStored(t, g, "/2") {
			t.Error("more than an eighth of the memory is used")
		}
		_, resp, _ := send(t, g, "GET /4")
		responses = append(responses, resp)
		time.Sleep(time.Minute)
		if isStored(t, g, "/4") {
			t.Error("the memory of a body was released, although its slow client still needs it")
		}
		for _, resp := range responses {
			if n := len(resp.Body()); n != size {
				t.Errorf("a client got %d bytes, want %d", n, size)
			}
		}
		_, resp, _ = send(t, g, "GET /2")
		time.Sleep(time.Minute)
		if !isStored(t, g, "/2") || len(resp.Body()) != size {
			t.Error("the memory was not released")
		}
	})
}

// Nobody reads the body of a response that is revalidated in the background, or fetched for a conditional request.
func TestBodiesWithoutReader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var isPrivate atomic.Bool
		forward, sent := streaming("max-age=60, stale-while-revalidate=600", 80_000, func() *stream {
			return &stream{parts: []string{strings.Repeat("a", 40_000), strings.Repeat("b", 40_000)}, end: io.EOF}
		})
		g := newGateway(4<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			err := forward(r, resp)
			resp.Header.Set("Etag", `"a"`)
			if isPrivate.Load() {
				resp.Header.Set("Cache-Control", "private")
			}
			return err
		})
		g.abort = func() { t.Error("the request was aborted, although the cache needs the response") }
		defer g.cache.Close()
		began := time.Now()
		for i, test := range []struct {
			headers string
			want    cache.Outcome
			status  int
		}{
			{headers: "If-None-Match: \"a\"", want: cache.Miss, status: 304},
			{headers: "If-None-Match: \"b\"", want: cache.Hit, status: 200},
			{headers: "If-None-Match: \"b\"", want: cache.Stale, status: 200},
			{headers: "If-None-Match: \"b\"", want: cache.Hit, status: 200},
		} {
			outcome, resp, err := send(t, g, "GET\n"+test.headers)
			if g.cache.Stats().Bytes < 80_000 {
				t.Error("the client has its response before the body has arrived, " +
					"so its limits do not count the request")
			}
			if outcome != test.want || err != nil || resp.StatusCode() != test.status ||
				(test.status == 200 && len(resp.Body()) != 80_000) {
				t.Errorf("got a %s with status %d and %d bytes (error %v), want a %s with %d",
					outcome, resp.StatusCode(), len(resp.Body()), err, test.want, test.status)
			}
			time.Sleep(time.Duration(i+1)*40*time.Second - time.Since(began))
		}
		isPrivate.Store(true)
		time.Sleep(40 * time.Second)
		_, _, _ = send(t, g, "GET")
		synctest.Wait()
		for i, s := range sent() {
			if !s.isClosed.Load() {
				t.Errorf("the connection of request %d was not released", i)
			}
		}
	})
}

// Each write to a client has a time limit. With one large write, a slow client would miss it.
func TestLargeBodiesAreWrittenInParts(t *testing.T) {
	t.Parallel()
	g := newGateway(8<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
		resp.Header.Set("Cache-Control", "max-age=60")
		resp.SetBodyStream(strings.NewReader(strings.Repeat("a", 200<<10)), 200<<10)
		return nil
	})
	defer g.cache.Close()
	for _, want := range []cache.Outcome{cache.Miss, cache.Hit} {
		outcome, resp, _ := send(t, g, "GET")
		var w parts
		n, err := resp.BodyStream().(io.WriterTo).WriteTo(&w)
		if outcome != want || n != 200<<10 || err != nil || w.largest > 32<<10 {
			t.Errorf("a %s was written as %d bytes with parts of up to %d (error %v)", outcome, n, w.largest, err)
		}
		_ = resp.CloseBodyStream()
	}
}

type parts struct{ largest int }

func (p *parts) Write(b []byte) (int, error) {
	p.largest = max(p.largest, len(b))
	return len(b), nil
}

// The last byte is held back until the response is stored, even if middleware has read the start of the body.
func TestLastByteIsNotSentAtOnce(t *testing.T) {
	t.Parallel()
	const body = "0123456789"
	for _, alreadyRead := range []int{0, 3} {
		t.Run(fmt.Sprint(alreadyRead, " bytes read"), func(t *testing.T) {
			g := newGateway(8<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
				resp.Header.Set("Cache-Control", "max-age=60")
				resp.SetBodyStream(strings.NewReader(body), len(body))
				return nil
			})
			_, resp, _ := send(t, g, "GET")
			_, _ = io.ReadFull(resp.BodyStream(), make([]byte, alreadyRead))
			var w bufferedClient
			if err := resp.BodyWriteTo(&w); err != nil || w.sent != body[alreadyRead:9] || w.String() != "9" {
				t.Errorf("after %d bytes: %q was sent at once and %q waits (error %v), want that 9 waits",
					alreadyRead, w.sent, w.String(), err)
			}
			g.cache.Close()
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

// A slow client keeps a body in memory even after its eviction. Such bodies may use only a quarter of the memory.
func TestMemoryForSlowClients(t *testing.T) {
	t.Parallel()
	g := newGateway(16<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
		resp.Header.Set("Cache-Control", "max-age=86400")
		resp.SetBodyStream(strings.NewReader(strings.Repeat("a", 200<<10)), 200<<10)
		return nil
	})
	defer g.cache.Close()
	for i := range 25 {
		_, resp, _ := send(t, g, fmt.Sprint("GET /", i))
		_ = resp.Body()
	}
	var last *fasthttp.Response
	hits := 0
	for i := range 25 {
		if outcome, resp, _ := send(t, g, fmt.Sprint("GET /", i)); outcome == cache.Hit {
			hits++
			last = resp
		}
	}
	if hits != 20 {
		t.Errorf("%d bodies of 200 KiB are being sent from the memory of 16 MiB, want 20", hits)
	}
	if outcome, _, _ := send(t, g, "GET /0"); outcome != cache.Hit {
		t.Errorf("another client wants the same body, and got a %s", outcome)
	}
	_ = last.CloseBodyStream()
	if outcome, _, _ := send(t, g, "GET /24"); outcome != cache.Hit {
		t.Errorf("there is memory again, but the next client got a %s", outcome)
	}
}

// Waiting requests are released as soon as the header shows that the response is private, not at the end of its body.
func TestNobodyWaitsForABodyOfSomebodyElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		forward, _ := streaming("stale-if-error=60", 80_000, func() *stream {
			return &stream{parts: []string{strings.Repeat("a", 40_000), strings.Repeat("b", 40_000)}, end: io.EOF}
		})
		g := newGateway(4<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			time.Sleep(time.Second)
			return forward(r, resp)
		})
		defer g.cache.Close()
		for i, c := range connectMany(g, 2) {
			<-c.done
			if c.took != time.Duration(i+1)*time.Second {
				t.Errorf("client %d got its header after %s, want %d s", i, c.took, i+1)
			}
			_ = c.response.Body()
		}
	})
}
