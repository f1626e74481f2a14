package cache_test

import (
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// firstByte is a writer that keeps a weak pointer to what it is given, which shows when that memory is freed.
type firstByte struct{ weak.Pointer[byte] }

func (f *firstByte) Write(b []byte) (int, error) {
	f.Pointer = weak.Make(&b[0])
	return 0, io.ErrShortWrite
}

// A large body is accounted for only while clients receive it. A slow client that gets something else, such as one byte
// of it, must not keep the whole body in memory. A body is large above 64 KiB (maxWhole).
func TestSlowClientsKeepNoUncountedBodies(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		after   time.Duration // between storing the response and the request
		request string        // of the slow client
	}{
		{name: "a small range", request: "GET /\nRange: bytes=0-0"},
		{name: "a range behind the end", request: "GET /\nRange: bytes=999999-"},
		{name: "HEAD", request: "HEAD /"},
		// The stored response has expired, so the slow client gets a new body, and must not hold on to the old one.
		{name: "a newer response", after: time.Hour, request: "GET /"},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newGateway(8*MiB, streamAtOnce("max-age=60", 200*KiB))
				defer proxy.cache.Close()

				// The second request is a hit, which shows where the stored body is.
				var storedBody firstByte
				for range 2 {
					client := sendAndSettle(t, proxy, "GET /")
					_, _ = client.response.BodyStream().(io.WriterTo).WriteTo(&storedBody)
					client.closeBody()
				}

				// The slow client reads nothing, and the cache drops the body.
				time.Sleep(test.after)
				slow := sendAndSettle(t, proxy, test.request)
				defer slow.closeBody()
				if _, _, err := proxy.cache.Purge(cache.Purge{All: true}); err != nil {
					t.Fatal(err)
				}

				runtime.GC()
				if storedBody.Value() != nil {
					t.Error("the body is still in memory")
				}
			})
		})
	}
}

// newLargeBodyGateway returns a gateway whose upstream takes a second for a response of 200 KiB that is fresh for ten
// minutes. Bodies that are being sent may use a quarter of its 16 MiB, which is enough for 20.
func newLargeBodyGateway() *gateway {
	proxy := newGateway(16*MiB, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
		time.Sleep(time.Second)
		resp.Header.Set("Cache-Control", "max-age=600")
		resp.SetBodyString(strings.Repeat("a", 200*KiB))
		return nil
	})
	proxy.policy.StaleIfError = time.Hour
	return proxy
}

// useUpMemoryForSending leaves 20 stored bodies with clients that do not read. It returns the last of those clients.
func useUpMemoryForSending(t *testing.T, proxy *gateway) (last *client) {
	t.Helper()
	for i := range 20 {
		request := fmt.Sprint("GET /held/", i)
		send(t, proxy, request) // stores the response
		last = send(t, proxy, request)
	}
	return last
}

// Otherwise, slow clients could get around the limit on bodies that are being sent by arriving in pairs.
func TestWaiterIsForwardedIfThereIsNoMemoryToSendItTheBody(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newLargeBodyGateway()
		defer proxy.cache.Close()
		useUpMemoryForSending(t, proxy)

		clients := startMany(t, proxy, 2, "GET /")

		// With memory, the second client would be collapsed. Here it sends a request of its own.
		if got, want := waitForAll(clients), (outcomes{miss: 2}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

// Otherwise, clients that provoke errors and do not read could keep any number of evicted bodies in memory.
func TestStaleBodiesAreBoundedToo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newLargeBodyGateway()
		defer proxy.cache.Close()
		send(t, proxy, "GET /")
		slow := useUpMemoryForSending(t, proxy)

		// The response becomes stale, and the upstream fails.
		time.Sleep(15 * time.Minute) // it was fresh for 10
		proxy.forward = func(*fasthttp.Request, *fasthttp.Response) error {
			time.Sleep(time.Second)
			return errors.New("connection refused")
		}
		if visitor := send(t, proxy, "GET /"); visitor.err == nil {
			t.Errorf("got a %s without memory for it, want the error", visitor.outcome)
		}

		slow.closeBody() // makes room for one body
		if visitor := send(t, proxy, "GET /"); visitor.outcome != cache.Stale {
			t.Errorf("after a slow client has left: got a %s, want the stale response", visitor.outcome)
		}
		time.Sleep(time.Minute) // until the probe has ended
	})
}

// Each request revalidates the response, and its client reads nothing. There is memory to send 20 different bodies: a
// quarter of 16 MiB, divided by 200 KiB. 40 downloads of one body must leave room for another.
func TestRevalidatedBodyCountsOnce(t *testing.T) {
	t.Parallel()
	proxy := newGateway(16*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
		if string(r.URI().Path()) == "/other" {
			return streamAtOnce("max-age=86400", 200*KiB)(r, resp)
		}
		resp.Header.Set("Cache-Control", "no-cache")
		resp.Header.Set("Etag", `"a"`)
		if len(r.Header.Peek("If-None-Match")) > 0 {
			resp.SetStatusCode(fasthttp.StatusNotModified)
		} else {
			resp.SetBodyString(strings.Repeat("a", 200*KiB))
		}
		return nil
	})
	defer proxy.cache.Close()
	send(t, proxy, "GET /other").readBody()

	for i := range 40 {
		if status := send(t, proxy, "GET /").header("Cache-Status"); !strings.HasSuffix(status, "stored") {
			t.Fatalf("download %d of the same body: got Cache-Status: %s, want it to be stored", i, status)
		}
	}

	if !isStored(t, proxy, "/other") {
		t.Error("there is no memory left to send another stored body")
	}
}
