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

// By default, a connection is used for an hour, so that even busy clients reconnect. None of their requests may fail,
// and a stream must run to its end.
func TestBusyClientsReconnectOnceAnHour(t *testing.T) {
	t.Parallel()
	const minutes = 150 // into the third hour
	streamADotPerMinute := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/stream" {
			return
		}
		for range minutes {
			_, _ = io.WriteString(w, ".")
			_ = http.NewResponseController(w).Flush()
			time.Sleep(time.Minute)
		}
	}

	const unlimited = `server: {max_connection_age_ms: unlimited}`
	tests := []struct {
		name      string
		protocol  protocol
		server    string
		wantConns int32
	}{
		{name: "HTTP/2", protocol: overHTTP2, wantConns: 3},   // one for each hour that has begun
		{name: "HTTP/1.1", protocol: overHTTP1, wantConns: 4}, // and one that the stream occupies
		{name: "HTTP/2, unlimited", protocol: overHTTP2, server: unlimited, wantConns: 1},
		{name: "HTTP/1.1, unlimited", protocol: overHTTP1, server: unlimited, wantConns: 2}, // the stream has its own
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			inBubble(t, streamADotPerMinute, func(b *bubble) {
				node := b.start(test.server + `
routes: [{path: "/*", upstream: "${UPSTREAM}"}]`)

				var conns atomic.Int32
				countAndConnect := func(ctx context.Context, network, addr string) (net.Conn, error) {
					conns.Add(1)
					return node.connect(ctx, network, addr)
				}
				client := node.client(test.protocol)
				client.Timeout = 0 // the client's usual timeout of an hour would end the stream
				client.Transport.(*http.Transport).DialContext = countAndConnect
				defer client.CloseIdleConnections()

				// The client reads one stream all the time.
				stream, err := client.Get("http://a/stream")
				b.must(err)
				defer stream.Body.Close()

				var reader sync.WaitGroup
				defer reader.Wait()
				reader.Go(func() {
					if body, err := io.ReadAll(stream.Body); err != nil || len(body) != minutes {
						b.Errorf("the stream has ended after %d minutes with %v, want %d", len(body), err, minutes)
					}
				})

				// Meanwhile, it sends a request each minute.
				for minute := range minutes {
					resp, err := client.Post("http://a/", "", nil)
					b.must(err)
					b.must(resp.Body.Close())
					if resp.StatusCode != http.StatusOK {
						b.Errorf("minute %d: got status %d, want 200", minute, resp.StatusCode)
					}
					time.Sleep(time.Minute)
				}

				if got := conns.Load(); got != test.wantConns {
					b.Errorf("the client has opened %d connections, want %d", got, test.wantConns)
				}
			})
		})
	}
}
