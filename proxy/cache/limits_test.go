package cache_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// The fields of a 304 are added to the stored ones, so an upstream could grow a header without end. A stored header may
// have 1,000 fields and 256 KiB (maxMergedHeader), so the fields of one 304 fit, and those of two do not.
func TestRevalidationsDoNotGrowAHeaderWithoutEnd(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name       string
		newFields  int // in each 304
		valueBytes int
	}{
		{name: "many fields", newFields: 900, valueBytes: 1},
		{name: "large fields", newFields: 1, valueBytes: 200_000},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			fields := 0
			proxy := newGateway(64*MiB, func(req *fasthttp.Request, resp *fasthttp.Response) error {
				resp.Header.Set("Cache-Control", "no-cache")
				resp.Header.Set("Etag", `"1"`)
				if len(req.Header.Peek("If-None-Match")) == 0 {
					return nil
				}

				resp.SetStatusCode(fasthttp.StatusNotModified)
				for range test.newFields {
					fields++
					resp.Header.Set(fmt.Sprint("X-", fields), strings.Repeat("x", test.valueBytes))
				}
				return nil
			})
			defer proxy.cache.Close()

			for i := range 10 { // enough to go through storing, growing and removal three times
				client := send(t, proxy, "GET /")
				if client.err != nil {
					t.Fatal(client.err)
				}

				// The first 304 fits. The second one is passed on too, but removes the stored response.
				if got, want := strings.Count(client.response.Header.String(), "\nX-"), 2*test.newFields; got > want {
					t.Fatalf("response %d has %d added fields, want at most %d", i, got, want)
				}
			}
			if fields == 0 {
				t.Error("the response was never revalidated")
			}
		})
	}
}

// fullNode is a [cache.Admitter] without room.
type fullNode struct{}

func (fullNode) AdmitBackground() (release func(), ok bool) { return nil, false }

// A revalidation in the background outlives its request, and so does the probe of a failing upstream. A node without
// room for it serves the stale response, and starts nothing.
func TestStaleResponseLeavesNoFetchWithoutAdmission(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name              string
		cacheControl      string
		isUpstreamFailing bool
	}{
		{name: "a revalidation", cacheControl: "max-age=1, stale-while-revalidate=3600"},
		{name: "a probe", cacheControl: "max-age=1, stale-if-error=3600", isUpstreamFailing: true},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{okWith("Cache-Control: " + test.cacheControl)}}
				proxy := newGateway(1*MiB, upstream.forward)
				defer proxy.cache.Close()
				get := func() cache.Outcome {
					req := &cache.Request{
						HTTP:              new(fasthttp.Request),
						Path:              "/",
						Policy:            &proxy.policy,
						MaxWait:           time.Minute,
						NewFetcher:        proxy.newFetch,
						Background:        fullNode{},
						IsUpstreamFailing: test.isUpstreamFailing,
					}
					var resp fasthttp.Response
					proxy.cache.Lookup(req, &resp)
					return proxy.cache.Fetch(t.Context(), req, &resp).Outcome
				}
				get()                   // stores the response, with the only fetch
				time.Sleep(time.Minute) // the stored response becomes stale

				outcome := get()
				synctest.Wait()

				if fetches := len(upstream.requests); outcome != cache.Stale || fetches != 1 {
					t.Errorf("got a %s after %d fetches, want the stale response after 1", outcome, fetches)
				}
			})
		})
	}
}
