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

// The fields of a 304 are added to the stored ones, so an upstream could grow a header without end.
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
			g := newGateway(64<<20, func(req *fasthttp.Request, resp *fasthttp.Response) error {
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
			defer g.cache.Close()

			for i := range 10 {
				var resp fasthttp.Response
				if _, err := g.respond(t.Context(), new(fasthttp.Request), &resp); err != nil {
					t.Fatal(err)
				}

				// The first 304 fits, and the second one removes the stored response.
				if got, want := strings.Count(resp.Header.String(), "\nX-"), 2*test.newFields; got > want {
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

// Probes of a failing upstream outlive their requests, as other revalidations do.
func TestStaleResponseLeavesNoFetchWithoutAdmission(t *testing.T) {
	t.Parallel()
	for _, directive := range []string{"stale-while-revalidate", "stale-if-error"} {
		synctest.Test(t, func(t *testing.T) {
			fetches := 0
			g := newGateway(1<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
				fetches++
				resp.Header.Set("Cache-Control", "max-age=1, "+directive+"=3600")
				return nil
			})
			defer g.cache.Close()
			get := func() cache.Outcome {
				req := &cache.Request{
					HTTP:              new(fasthttp.Request),
					Path:              "/",
					Policy:            &g.policy,
					MaxWait:           time.Minute,
					NewFetcher:        g.newFetch,
					Background:        fullNode{},
					IsUpstreamFailing: directive == "stale-if-error",
				}
				var resp fasthttp.Response
				g.cache.Lookup(req, &resp)
				return g.cache.Fetch(t.Context(), req, &resp).Outcome
			}
			get()
			time.Sleep(time.Minute)

			outcome := get()
			synctest.Wait()

			if outcome != cache.Stale || fetches != 1 {
				t.Errorf("%s: got %s after %d fetches, want the stale response after 1", directive, outcome, fetches)
			}
		})
	}
}
