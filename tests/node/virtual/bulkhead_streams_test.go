package virtual

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
)

// These requests for [serveOrHang] lack the empty line at their end.
const (
	openEvents = "GET /shop/events HTTP/1.1\r\nHost: a\r\nAccept: text/event-stream\r\n"
	openSocket = "GET /shop/socket HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
)

// blogAndShopWith returns [shopAndBlog] with one more setting for the shop's route.
func blogAndShopWith(setting string) string {
	return `
server: {max_in_flight: 64, trusted_proxies: [127.0.0.1]}
routes:
  - path: "/blog/*"
    upstream: "http://192.0.2.2"
  - path: "/shop/*"
    upstream: "http://192.0.2.1"
    ` + setting
}

// openMany sends a request from [tooMany] addresses, one after the other, and leaves the connections open. It returns
// how many get no 503. It adds the empty line to the request.
func (c *crowd) openMany(request string) (admitted int) {
	var refused atomic.Int64
	for client := range tooMany {
		_, responses := c.dial(fmt.Sprintf("%sX-Forwarded-For: 10.0.0.%d\r\n\r\n", request, client))
		go func() {
			resp, err := http.ReadResponse(responses, nil)
			if err == nil && resp.StatusCode == http.StatusServiceUnavailable {
				refused.Add(1)
			}
		}()
		synctest.Wait()
	}
	return tooMany - int(refused.Load())
}

// The streams of an application have a share of their own, so its pages are still served. Only the response makes a
// stream: if requests could claim that share, a service that hangs would get both, and leave less for the blog.
func TestStreamsLeaveRoomForThePagesOfTheirUpstream(t *testing.T) {
	tests := []struct {
		name    string
		setting string // of the shop's route
		request string

		wantPage int // the status of a page of the shop
	}{
		{name: "WebSockets", request: openSocket, wantPage: 200},
		{name: "event streams", request: openEvents, wantPage: 200},
		{
			name:     "event streams that the client has not asked for",
			request:  "GET /shop/events HTTP/1.1\r\nHost: a\r\n",
			wantPage: 200,
		},
		{name: "WebSockets with a cache", setting: `cache: {}`, request: openSocket, wantPage: 200},
		{name: "event streams with a cache", setting: `cache: {}`, request: openEvents, wantPage: 200},
		{name: "WebSockets with middleware", setting: `middleware: [pass]`, request: openSocket, wantPage: 200},
		{name: "event streams with middleware", setting: `middleware: [pass]`, request: openEvents, wantPage: 200},
		{
			name:     "event streams with an authorization service",
			setting:  `forward_auth: {url: "http://192.0.2.9/check"}`,
			request:  openEvents,
			wantPage: 200,
		},
		{
			name:     "requests that ask for an event stream, and hang",
			request:  "GET /shop/hang HTTP/1.1\r\nHost: a\r\nAccept: text/event-stream\r\n",
			wantPage: 503,
		},
		{
			name:     "requests that ask for a WebSocket, and hang",
			request:  "GET /shop/hang HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n",
			wantPage: 503,
		},
		{
			// These two are refused before the upstream begins its work, which only the share for requests can do.
			name:     "event streams in response to a POST",
			request:  "POST /shop/events HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n",
			wantPage: 503,
		},
		{
			name:     "event streams with a cost in their body",
			setting:  `rate_limit: {key_by: global, quota: 1000000, per: day, cost: 10, cost_from: llm_tokens}`,
			request:  openEvents,
			wantPage: 503,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var openAtShop atomic.Int64
			upstreams := func(w http.ResponseWriter, r *http.Request) {
				if strings.HasPrefix(r.URL.Path, "/shop/") {
					openAtShop.Add(1)
					defer openAtShop.Add(-1)
				}
				serveOrHang(w, r)
			}
			inBubble(t, upstreams, func(b *bubble) {
				b.middleware = middleware.Handlers{"pass": func(c fiber.Ctx) error { return c.Next() }}
				clients := b.startCrowd(blogAndShopWith(test.setting))

				if got := clients.openMany(test.request); got != upstreamShare {
					b.Errorf("%d requests were admitted, want %d", got, upstreamShare)
				}

				if got := openAtShop.Load(); got != upstreamShare {
					b.Errorf("%d requests are open at the upstream, want only the %d admitted", got, upstreamShare)
				}
				clients.expectStatus("/shop/item", test.wantPage)
				clients.expectStatus("/blog/post", http.StatusOK)
			})
		})
	}
}

// A refused stream has reached the upstream, but its client has got nothing, and the upstream has not failed.
func TestRefusedStreamIsNeitherBilledNorAFailure(t *testing.T) {
	tests := []struct {
		name    string
		request string
	}{
		{name: "WebSockets", request: openSocket},
		{name: "event streams", request: openEvents},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, serveOrHang, func(b *bubble) {
				clients := b.startCrowd(blogAndShopWith(`breaker: {failures: 2, failure_ratio: 0.1}
    rate_limit:
      - {name: calls, key_by: global, quota: 1000, per: day}
      - {name: load, key_by: global, rate: 1, per: day, burst: 100, cost_from: "header:X-Cost"}`))

				clients.openMany(test.request)
				time.Sleep(time.Second)

				clients.expectLog(`"status":503`, "the streams of upstream 192.0.2.1:80 have used up their share")
				clients.expectUsed("calls", everybody, upstreamShare)
				clients.expectUsed("load", everybody, tooMany)
				clients.expectStatus("/shop/item", http.StatusOK)
			})
		})
	}
}

// The shop's streams hold more of the node than the blog that hangs, but that must not count against its pages.
func TestPagesAreServedBesideTheirStreamsAndAServiceThatHangs(t *testing.T) {
	inBubble(t, serveOrHang, func(b *bubble) {
		clients := b.startCrowd(shopAndBlog)
		clients.expectAdmitted("/shop/events", 40, 40)

		clients.pileUp(b.Context(), "/blog/hang", tooMany)

		clients.expectStatus("/shop/item", http.StatusOK)
	})
}

// The only upstream of a node need not leave room for another, but its streams must leave room for its pages.
func TestStreamsOfTheOnlyUpstreamLeaveRoomForItsPages(t *testing.T) {
	inBubble(t, serveOrHang, func(b *bubble) {
		clients := b.startCrowd(`
server: {max_in_flight: 64, trusted_proxies: [127.0.0.1]}
routes: [{path: "/shop/*", upstream: "http://192.0.2.1"}]`)

		if got := clients.openMany(openEvents); got != upstreamShare {
			b.Errorf("%d streams were admitted, want %d", got, upstreamShare)
		}

		clients.expectLog(`"status":503`, "the streams of upstream 192.0.2.1:80 have used up their share")
		clients.expectStatus("/shop/item", http.StatusOK)
	})
}
