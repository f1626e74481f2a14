package protocols

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// numbered returns count different texts that begin with prefix.
func numbered(prefix string, count int) (texts []string) {
	for i := range count {
		texts = append(texts, fmt.Sprint(prefix, i))
	}
	return texts
}

// Short fields take far more memory than their size, and long lists of names take quadratic time.
func TestResponseFieldsAreLimited(t *testing.T) {
	t.Parallel()
	const (
		tooManyFields = "more than 1000 fields"
		tooManyNames  = "more than 256 names in Connection, Trailer and Vary"
	)
	both := []string{"${UPSTREAM}", "${HTTP2_UPSTREAM}"}
	onlyHTTP1 := both[:1] // over HTTP/2, the gateway ignores Connection and Trailer
	longList := []string{strings.Join(numbered("N", 20_000), ",")}

	tests := []struct {
		name      string
		upstreams []string
		header    http.Header

		wantInLog string // the reason for a 502; empty if the response must be served
	}{
		{name: "300 cookies", upstreams: both, header: http.Header{"Set-Cookie": numbered("session=", 300)}},
		{
			name:      "200 kB of cache tags",
			upstreams: both,
			header:    http.Header{"Cache-Tag": {strings.Join(numbered("product-", 15_000), ",")}},
		},
		{name: "1,001 fields", upstreams: both, header: http.Header{"A": make([]string, 1001)}, wantInLog: tooManyFields},
		{name: "7,000 fields", upstreams: both, header: http.Header{"A": make([]string, 7000)}, wantInLog: tooManyFields},
		{
			name:      "60,000 fields, of which few are read",
			upstreams: onlyHTTP1,
			header:    http.Header{"A": make([]string, 60_000)},
			wantInLog: tooManyFields,
		},
		{name: "a long Vary", upstreams: both, header: http.Header{"Vary": longList}, wantInLog: tooManyNames},
		{name: "a long Trailer", upstreams: onlyHTTP1, header: http.Header{"Trailer": longList}, wantInLog: tooManyNames},
		{
			name:      "a long Connection",
			upstreams: onlyHTTP1,
			header:    http.Header{"Connection": longList},
			wantInLog: tooManyNames,
		},
	}
	for _, test := range tests {
		for _, url := range test.upstreams {
			t.Run(test.name+" from "+url, func(t *testing.T) {
				// With so little memory, a rejected header that stayed in memory would turn the 502 into a 503.
				memory := "max_buffered_bytes: 1048576"
				wantStatus := http.StatusBadGateway
				if test.wantInLog == "" {
					memory = "max_buffered_bytes: 67108864"
					wantStatus = http.StatusOK
				}
				n, upstream := nodetest.Start(t, `routes: [{path: /a, upstream: "`+url+`"}]`, memory)
				upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
					for name, values := range test.header {
						w.Header()[name] = values
					}
					_, _ = io.WriteString(w, "the page")
				})

				resp := n.Get("/a")

				if resp.Status != wantStatus {
					t.Fatalf("got status %d, want %d", resp.Status, wantStatus)
				}
				nodetest.WaitForLog(t, n, `"path":"/a"`, test.wantInLog)
			})
		}
	}
}
