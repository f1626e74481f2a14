package virtual

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Busy clients reconnect once an hour. None of their requests fails, and a stream runs to its end.
func TestConnectionsOfClientsEnd(t *testing.T) {
	t.Parallel()
	const minutes = 150

	upstream := func(w http.ResponseWriter, r *http.Request) {
		for i := 0; r.URL.Path == "/stream" && i < minutes; i++ {
			_, _ = io.WriteString(w, ".")
			_ = http.NewResponseController(w).Flush()
			time.Sleep(time.Minute)
		}
	}

	f := func(name, server string, isHTTP2 bool, wantConns int32) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inBubble(t, upstream, func(b *bubble) {
				g := b.start(server + `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`)

				var conns atomic.Int32
				client := g.client(isHTTP2)
				client.Timeout = 0
				client.Transport.(*http.Transport).DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
					conns.Add(1)
					return g.connect(ctx, "", "")
				}
				defer client.CloseIdleConnections()

				stream, err := client.Get("http://a/stream")
				b.must(err)
				defer stream.Body.Close()

				var reader sync.WaitGroup
				defer reader.Wait()
				reader.Go(func() {
					if body, err := io.ReadAll(stream.Body); err != nil || len(body) != minutes {
						b.Errorf("the stream has ended after %d minutes with %v", len(body), err)
					}
				})

				for range minutes {
					resp, err := client.Post("http://a/", "", nil)
					b.must(err)
					b.must(resp.Body.Close())
					if resp.StatusCode != http.StatusOK {
						b.Errorf("got status %d", resp.StatusCode)
					}
					time.Sleep(time.Minute)
				}
				if got := conns.Load(); got != wantConns {
					b.Errorf("the client has opened %d connections, want %d", got, wantConns)
				}
			})
		})
	}

	const unlimited = "server: {max_connection_age_ms: unlimited}\n"
	f("HTTP/1.1", "", false, 4) // the stream has its own
	f("HTTP/2", "", true, 3)
	f("HTTP/1.1, unlimited", unlimited, false, 2)
	f("HTTP/2, unlimited", unlimited, true, 1)
}
