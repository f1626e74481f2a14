package virtual

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// These tests are about when a request ends, and what it costs then. They shut out a caller by removing its API key
// from the configuration. tests/integration has the other ways, and the other kinds of requests.

// withKeys returns a configuration with an API key for each name. The secret of the key ann is "key-of-ann".
func withKeys(sections string, names ...string) string {
	keys := "\napi_keys:"
	for _, name := range names {
		keys += fmt.Sprintf("\n  - {name: %s, hash: %q}", name, nodetest.KeyHash("key-of-"+name))
	}
	return sections + keys
}

const privateRoute = `
routes:
  - {path: /x, upstream: "${UPSTREAM}", auth_required: true}`

// open sends a request to /x, and returns once the header of the response has arrived.
func (g *gateway) open(client *http.Client, method string, headers ...string) *http.Response {
	g.Helper()
	resp, err := (*harness.Client)(client).Open(g.Context(), method, "http://a/x", "", headers...)
	g.must(err)
	g.Cleanup(func() { _ = resp.Body.Close() })
	return resp
}

// sendEvents returns an upstream that sends an event each second.
func sendEvents(count int, event string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		for range count {
			nodetest.SendEvent(w, event)
			if !harness.Sleep(r.Context(), time.Second) {
				return
			}
		}
	}
}

// The worst case is a new request whose client does not read: it has its grace period, and then ignores being canceled.
// That must leave one of the promised five seconds for the news to reach the node.
func TestShutOutRequestEndsWithinFourSeconds(t *testing.T) {
	t.Parallel()
	sendEndlessly := func(w http.ResponseWriter, r *http.Request) {
		for r.Context().Err() == nil {
			_, _ = w.Write(make([]byte, 64<<10))
		}
	}

	inBubble(t, sendEndlessly, func(b *bubble) {
		g := b.start(withKeys("server: {write_timeout_ms: 60000}"+privateRoute, "ann", "bob"))
		g.open(g.client(overHTTP2), http.MethodGet, "X-API-Key", "key-of-ann")

		g.reload(withKeys(privateRoute, "bob"))
		time.Sleep(4 * time.Second)

		g.expectLog(`"status":401`, `"user":"key:ann"`, "ended in progress", "was removed from the configuration")
	})
}

// On a slow HTTP/2 connection, the 401 can wait for seconds. A reset in its place would make the client try again.
func TestShutOutCallerOnASlowConnectionGetsItsError(t *testing.T) {
	t.Parallel()
	inBubble(t, hang, func(b *bubble) {
		g := b.start(withKeys(privateRoute, "ann", "bob"))
		client := g.client(overHTTP2)
		client.Transport.(*http.Transport).HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 16}
		time.AfterFunc(time.Second, func() { g.reload(withKeys(privateRoute, "bob")) })

		resp := g.open(client, http.MethodGet, "X-API-Key", "key-of-ann")
		time.Sleep(3 * time.Second)
		body, err := io.ReadAll(resp.Body)

		if resp.StatusCode != http.StatusUnauthorized || err != nil {
			b.Errorf("got status %d, %q and error %v, want a complete 401", resp.StatusCode, body, err)
		}
	})
}

// The request that logs a user out, or that rotates her key, must still get its response.
func TestShortRequestOfAShutOutCallerCompletes(t *testing.T) {
	t.Parallel()
	var g *gateway
	shutOutAndRespond := func(http.ResponseWriter, *http.Request) {
		g.reload(withKeys(privateRoute, "bob"))
		time.Sleep(2 * time.Second)
	}

	inBubble(t, shutOutAndRespond, func(b *bubble) {
		g = b.start(withKeys(privateRoute, "ann", "bob"))
		time.Sleep(999 * time.Millisecond) // the worst moment: a check is about to run

		if got := g.get("/x", "X-API-Key", "key-of-ann"); got != http.StatusOK {
			b.Errorf("got status %d, want 200", got)
		}
	})
}

// Closing the client's connection is not enough, because nothing reads from it once the client has closed its side.
// In virtual time, the gateway cannot close it at all.
func TestShutOutWebSocketLetsGoOfItsUpstream(t *testing.T) {
	t.Parallel()
	inBubble(t, echoWebSocket, func(b *bubble) {
		g := b.start(withKeys(privateRoute, "ann", "bob"))
		_, r := g.dial(strings.Replace(webSocketRequest, "Host:", "X-API-Key: key-of-ann\r\nHost:", 1))
		g.expectResponse(r, http.StatusSwitchingProtocols)

		g.reload(withKeys(privateRoute, "bob"))
		time.Sleep(4 * time.Second)

		g.expectLog(`"status":401`, "ended in progress")
	})
}

func TestExpiryAndReloadEndNothing(t *testing.T) {
	t.Parallel()
	const jwt = "jwt: {secret: " + harness.Secret + "}"
	const otherJWT = "jwt: {secret: another-" + harness.Secret + "}"

	inBubble(t, sendEvents(600, "data: a\n\n"), func(b *bubble) {
		g := b.start(withKeys(jwt+privateRoute, "ann", "bob"))
		token := nodetest.TokenWith(b.T, map[string]any{"exp": time.Now().Add(time.Minute).Unix()})
		streams := map[string]*http.Response{
			"JWT":     g.open(g.client(overHTTP1), http.MethodGet, "Authorization", token),
			"API key": g.open(g.client(overHTTP1), http.MethodGet, "X-API-Key", "key-of-ann"),
		}

		g.reload(withKeys(otherJWT+"\nroutes: [{path: /other, respond: {}}]", "ann"))

		for name, stream := range streams {
			go func() {
				body, err := io.ReadAll(stream.Body)
				if got := strings.Count(string(body), "data:"); got != 600 || err != nil {
					b.Errorf("with the %s: got %d events and error %v, want 600 events", name, got, err)
				}
			}()
		}
		time.Sleep(11 * time.Minute)
	})
}

// A 401 is free. If a request that was ended counted as one, customers who can rotate their own keys would pay nothing.
func TestShutOutRequestIsCharged(t *testing.T) {
	t.Parallel()
	const billed = `
routes:
  - path: /x
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit:
      - {name: calls, quota: 1000, per: month, key_by: global}
      - {name: tokens, quota: 1000000, per: month, key_by: global, cost: 100, cost_from: llm_tokens}`

	threeEventsAndHang := func(w http.ResponseWriter, r *http.Request) {
		streamOf(openAIChunk, openAIChunk, openAIChunk)(w, r)
		hang(w, r)
	}
	tests := []struct {
		name         string
		provider     http.HandlerFunc
		clientLeaves bool // the gateway then still reads the response for its cost

		wantTokens int
	}{
		{name: "before the response", provider: hang, wantTokens: 100},
		{name: "during the response", provider: threeEventsAndHang, wantTokens: 103}, // one for each event
		{name: "after the client has left", provider: threeEventsAndHang, clientLeaves: true, wantTokens: 103},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			inBubble(t, test.provider, func(b *bubble) {
				g := b.start(withKeys(billed, "ann", "bob"))
				go func() {
					resp := g.open(g.client(overHTTP2), http.MethodPost, "X-API-Key", "key-of-ann")
					if test.clientLeaves {
						_ = resp.Body.Close()
					}
				}()
				synctest.Wait()

				g.reload(withKeys(billed, "bob"))
				time.Sleep(4 * time.Second)

				g.expectLog(`"status":401`, "ended in progress")
				g.expectUsed("calls", everybody, 1)
				g.expectUsed("tokens", everybody, test.wantTokens)
			})
		})
	}
}

// Ann's request fetches the response for the cache, and Bob's waits for it.
func TestShutOutCallerDoesNotEndACacheFill(t *testing.T) {
	t.Parallel()
	const cached = `
routes:
  - {path: /x, upstream: "${UPSTREAM}", auth_required: true, timeout_ms: 60000, cache: {}}`
	page := strings.Repeat("x", 100<<10)

	for name, sentEarly := range map[string]int{"before the response": 0, "during the response": 80 << 10} {
		respondSlowly := func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Cache-Control", "public, max-age=600")
			w.Header().Set("Content-Length", strconv.Itoa(len(page)))
			if sentEarly > 0 {
				respondWith("text/plain", page[:sentEarly])(w, r)
			}
			time.Sleep(10 * time.Second)
			_, _ = io.WriteString(w, page[sentEarly:])
		}

		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inBubble(t, respondSlowly, func(b *bubble) {
				g := b.start(withKeys(cached, "ann", "bob"))
				go g.get("/x", "X-API-Key", "key-of-ann")
				synctest.Wait()
				time.AfterFunc(time.Second, func() { g.reload(withKeys(cached, "bob")) })

				resp := g.open(g.client(overHTTP1), http.MethodGet, "X-API-Key", "key-of-bob")
				body, err := io.ReadAll(resp.Body)

				if string(body) != page || err != nil {
					b.Errorf("Bob got status %d, %d bytes and error %v, want the page", resp.StatusCode, len(body), err)
				}
				g.expectLog(`"user":"key:ann"`, "ended in progress")
				b.expectReceived(1)
			})
		})
	}
}
