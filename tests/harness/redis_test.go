package harness

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestPausedRedisHandlesRequestsAfterResume(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(testing.TB) *Redis{"default": StartRedis, "embedded": startEmbeddedRedis} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redis := start(t)
			conn, err := net.Dial("tcp", redis.Addr)
			if err != nil {
				t.Fatal(err)
			}

			// The client sends SET key value, gets no response, and leaves.
			redis.Pause()
			_, _ = io.WriteString(conn, "*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$5\r\nvalue\r\n")
			_ = conn.SetReadDeadline(time.Now().Add(50 * time.Millisecond)) // a write deadline could lose the request
			if _, err := conn.Read(make([]byte, 1)); err == nil {
				t.Error("the paused server responded")
			}
			conn.Close()

			redis.Resume()
			testutil.Eventually(t, "the request is handled", func() bool {
				return redis.Client.Get(t.Context(), "key").Val() == "value"
			})

			redis.Pause()
			redis.Stop() // must not hang while the server is paused
		})
	}
}
