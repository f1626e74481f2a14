package limits

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMemoryBudget(t *testing.T) {
	t.Parallel()
	f := func(name string, limit int, server, route, wantLevel string, wantInFlight, wantBufferedMiB, wantCacheMiB int) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := nodetest.ConfigFile(`routes: [{path: "/a", upstream: "http://127.0.0.1:1"`+route+`}]`, strings.Fields(server)...)
			n := harness.StartWithOptions(t, strings.ReplaceAll(config, "=", ": "), node.Options{MemoryLimit: limit})
			nodetest.WaitForLog(t, n, "memory budget", `"level":"`+wantLevel+`"`, fmt.Sprintf(
				`"max_in_flight":%d,"max_buffered_bytes":%d,"max_cache_bytes":%d`, wantInFlight, wantBufferedMiB<<20, wantCacheMiB<<20))
			if err := n.Gateway.Reload(); err != nil {
				t.Errorf("a reload does not arrive at the same defaults: %v", err)
			}
		})
	}
	const cache = ", cache: {ttl_s: 1}"
	f("defaults are lowered", 512<<20, "", cache, "info", 2048, 64, 64)
	f("defaults are not raised", 8<<30, "", cache, "info", 10_000, 256, 256)
	f("written values stay", 512<<20, "max_in_flight=3000 max_cache_bytes=0", "", "info", 3000, 64, 0)
	f("too many requests", 512<<20, "max_in_flight=10000", "", "warn", 10_000, 64, 64)
	f("unlimited requests", 512<<20, "max_in_flight=unlimited", "", "warn", 1<<60, 64, 64)
	f("too many bodies", 512<<20, "max_buffered_bytes=536870912", "", "warn", 2048, 512, 64)
	f("too large a cache", 512<<20, "max_cache_bytes=268435456", cache, "warn", 2048, 64, 256)
	f("a cache that no route uses", 512<<20, "max_cache_bytes=268435456", "", "info", 2048, 64, 256)

	const authenticated = ", auth_required: true"
	f("defaults leave room for both caches", 512<<20, "", cache+authenticated, "info", 2048, 64, 64)
	f("a token cache that no route uses", 512<<20, "max_in_flight=3300", "", "info", 3300, 64, 64)
	f("no room for the token cache", 512<<20, "max_in_flight=3300", authenticated, "warn", 3300, 64, 64)

	const answers = `, forward_auth: {url: "http://127.0.0.1:1", ttl_s: 1}`
	f("defaults leave room for all three caches", 512<<20, "", cache+authenticated+answers, "info", 2048, 64, 64)
	f("just enough room without cached answers", 512<<20, "max_in_flight=3550", "", "info", 3550, 64, 64)
	f("no room for the answers of forward_auth", 512<<20, "max_in_flight=3550", answers, "warn", 3550, 64, 64)
}

// The configuration is checked against the default size of the cache, before the memory limit lowers it.
func TestWarningIfTheLoweredCacheCannotStoreMaxBodyBytes(t *testing.T) {
	t.Parallel()
	config := nodetest.ConfigFile(`routes: [{path: "/a", upstream: "http://127.0.0.1:1", cache: {max_body_bytes: 8388608}}]`)
	n := harness.StartWithOptions(t, config, node.Options{MemoryLimit: 512 << 20})
	nodetest.WaitForLog(t, n, "configuration warning", "routes[0].cache.max_body_bytes: must be at most", "memory limit")
}

func TestUnknownMemoryLimitIsLogged(t *testing.T) {
	t.Parallel()
	config := nodetest.ConfigFile(`routes: [{path: "/a", upstream: "http://127.0.0.1:1"}]`)
	n := harness.StartWithOptions(t, config, node.Options{MemoryLimitErr: errors.New("no cgroup file")})
	nodetest.WaitForLog(t, n, `"level":"warn"`, "no cgroup file")
}

// A limit of 256 KiB allows one request and one more connection.
func TestMemoryLimitBoundsRequestsAndConnections(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := nodetest.ConfigFile(`routes: [{path: "/a", upstream: "`+upstream.URL+`"}]`, "max_connections_per_client: 3")
	n := harness.StartWithOptions(t, config, node.Options{MemoryLimit: 256 << 10})
	defer nodetest.HoldRequest(t, n, upstream, "/a")()
	closed := make(chan struct{}, 2)
	for range cap(closed) {
		conn, err := net.Dial("tcp", n.Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, "GET /a HTTP/1.1\r\nHost: a\r\n\r\n")
		status := make([]byte, len("HTTP/1.1 503"))
		if _, err := io.ReadFull(conn, status); string(status) != "HTTP/1.1 503" {
			t.Fatalf("got %q and %v, want a 503", status, err)
		}
		go func() {
			_, _ = io.Copy(io.Discard, conn)
			closed <- struct{}{}
		}()
	}
	select {
	case <-closed:
	case <-time.After(testutil.Timeout):
		t.Error("no idle connection was closed to make room")
	}
}

// Nobody has written the number in this explanation, so it says where the number comes from.
func TestRefusalNamesTheMemoryLimit(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := nodetest.ConfigFile(`routes: [{path: "/a", upstream: "`+upstream.URL+`"}]`,
		"max_in_flight_per_client: 2, max_connections_per_client: 2")
	n := harness.StartWithOptions(t, config, node.Options{MemoryLimit: 256 << 10})
	defer nodetest.HoldRequest(t, n, upstream, "/a")()
	n.Get("/a")
	nodetest.WaitForLog(t, n, "server.max_in_flight is 1, a default that depends on the memory limit")
}

// A limit of 1 MiB allows one connection for each address.
func TestMemoryLimitLowersConnectionsPerClient(t *testing.T) {
	t.Parallel()
	config := nodetest.ConfigFile(`routes: [{path: "/a", respond: {}}]`)
	n := harness.StartWithOptions(t, config, node.Options{MemoryLimit: 1 << 20})

	// The 429 can precede the request, which net/http takes for a broken connection. So send none.
	nodetest.Dial(t, n, "")
	nodetest.Dial(t, n, "")
	nodetest.WaitForLog(t, n, "server.max_connections_per_client is 1;")
}
