package virtual

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// twoModels is a route with two groups, to which more keys can be added.
const twoModels = `
routes:
  - path: "/*"
    upstreams:
      - {url: "http://192.0.2.1/large", if_json: {model: large}}
      - {url: "http://192.0.2.2/small"}
`

// promptsInShare is seven eighths of the 16 bodies of 100 kB that fit into a max_buffered_bytes of 1.6 MB.
const promptsInShare = 14

// promptFor returns a JSON body of exactly that many bytes.
func promptFor(model string, size int) string {
	start := `{"model": "` + model + `", "prompt": "`
	return start + strings.Repeat("x", size-len(start)-len(`"}`)) + `"}`
}

// typedTransport gives each request the type application/json.
type typedTransport struct{ http.RoundTripper }

func (t typedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	req.Header.Set("Content-Type", "application/json")
	return t.RoundTripper.RoundTrip(req)
}

// startJSONCrowd is like [bubble.startCrowd], for clients whose bodies are JSON.
func (b *bubble) startJSONCrowd(config string) *crowd {
	clients := b.startCrowd(config)
	clients.client.Transport = typedTransport{clients.client.Transport}
	return clients
}

// sending returns further clients of the same gateway, which send this body.
func (c *crowd) sending(body string) *crowd {
	return &crowd{gateway: c.gateway, client: c.client, body: body}
}

func TestHangingGroupLeavesRoomForTheOtherGroup(t *testing.T) {
	tests := []struct {
		name      string
		setting   string // of the route
		bodyBytes int

		wantAdmitted int
	}{
		{name: "requests", bodyBytes: 100, wantAdmitted: upstreamShare},
		{name: "with a cache", setting: "cache: {}", bodyBytes: 100, wantAdmitted: upstreamShare},
		{name: "buffers", bodyBytes: 100_000, wantAdmitted: promptsInShare},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, serveOrHang, func(b *bubble) {
				clients := b.startJSONCrowd(`
server: {max_in_flight: 64, max_buffered_bytes: 1600000, trusted_proxies: [127.0.0.1]}` +
					twoModels + "    " + test.setting)

				clients.sending(promptFor("large", test.bodyBytes)).expectAdmitted("/hang", tooMany, test.wantAdmitted)

				clients.sending(promptFor("small", test.bodyBytes)).expectStatus("/chat", http.StatusOK)
				clients.expectLog(`"status":503`, "upstream 192.0.2.1:80 ")
			})
		})
	}
}

// Otherwise, the refused requests of a group that hangs would use up a limit that all groups share.
func TestBulkheadOfAGroupRejectsBeforeTheLimitsByUser(t *testing.T) {
	inBubble(t, serveOrHang, func(b *bubble) {
		clients := b.startJSONCrowd(`
server: {max_in_flight: 64, trusted_proxies: [127.0.0.1]}` + twoModels + `
    max_body_bytes: 8192
    rate_limit: {key_by: global, rate: 57, per: day, if_json: {model: "*"}}
`)

		clients.sending(promptFor("large", 100)).expectAdmitted("/hang", tooMany, upstreamShare) // takes 56 tokens

		clients.sending(promptFor("small", 100)).expectStatus("/chat", http.StatusOK)
	})
}

// Each kind of request moves twice as many bytes through the node as it can buffer. A leak would shrink the share.
func TestMemoryOfJSONBodiesIsReturned(t *testing.T) {
	large := promptFor("large", 100_000)
	tests := []struct {
		name       string
		body       string
		wantStatus int
	}{
		{"forwarded", large, 200},
		{"forwarded to the other group", promptFor("small", 100_000), 200},
		{"denied", promptFor("other", 100_000), 403},
		{"invalid", large + "}", 400},
		{"limited", promptFor("limited", 100_000), 429},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, serveOrHang, func(b *bubble) {
				clients := b.startJSONCrowd(`
server: {max_buffered_bytes: 1600000, trusted_proxies: [127.0.0.1]}` + twoModels + `
    max_body_bytes: 200000
    require: {json: {model: [small, large, limited]}}
    rate_limit: {key_by: global, rate: 1, per: day, if_json: {model: limited}}
`)
				clients.sending(promptFor("limited", 100)).expectStatus("/chat", http.StatusOK)

				for range 32 {
					clients.sending(test.body).expectStatus("/chat", test.wantStatus)
				}

				clients.sending(large).expectAdmitted("/hang", 20, promptsInShare)
			})
		})
	}
}

// A stale response is served at once, and its revalidation goes on in the background.
func TestBackgroundFetchesCountForTheirGroup(t *testing.T) {
	var isHanging atomic.Bool
	upstream := func(w http.ResponseWriter, r *http.Request) {
		if isHanging.Load() {
			<-r.Context().Done()
		}
		w.Header().Set("Cache-Control", "max-age=1, stale-while-revalidate=600")
	}
	inBubble(t, upstream, func(b *bubble) {
		clients := b.startCrowd(`
server: {max_in_flight: 64, trusted_proxies: [127.0.0.1]}` + twoModels + `
    cache: {}
`)
		readTenItems := func() {
			for item := range 10 {
				clients.expectStatus(fmt.Sprint("/", item), http.StatusOK)
			}
		}
		readTenItems()
		time.Sleep(2 * time.Second) // longer than max-age=1

		isHanging.Store(true)
		readTenItems()

		clients.expectAdmitted("/new", tooMany, upstreamShare-10)
	})
}
