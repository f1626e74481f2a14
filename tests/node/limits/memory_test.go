package limits

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node logs its memory budget, as a warning if that exceeds the memory limit. It lowers the defaults to fit: one
// request for each 256 KiB of the limit, an eighth for bodies, and an eighth for the cache. Written values stay. The
// budget is 82 MiB for any node, plus the bodies, the caches that routes use, and 100 KiB for each request. So with 64
// MiB for bodies and no cache, 512 MiB have room for 3,747 requests.
func TestMemoryBudgetFollowsTheMemoryLimit(t *testing.T) {
	t.Parallel()
	const MiB = 1 << 20
	const (
		plainRoute  = `{path: /a, upstream: "http://127.0.0.1:1"}`
		cachedRoute = `{path: /a, upstream: "http://127.0.0.1:1", cache: {ttl_s: 1}}`
	)
	type budget struct{ inFlight, bufferedMiB, cacheMiB int }

	tests := []struct {
		name        string
		memoryLimit int // 0: 512 MiB
		server      []string
		route       string

		wantLevel  string
		wantBudget budget
	}{
		{
			name:       "defaults are lowered",
			route:      cachedRoute,
			wantLevel:  "info",
			wantBudget: budget{inFlight: 2048, bufferedMiB: 64, cacheMiB: 64},
		},
		{
			name:        "defaults are not raised",
			memoryLimit: 8192 * MiB,
			route:       cachedRoute,
			wantLevel:   "info",
			wantBudget:  budget{inFlight: 10_000, bufferedMiB: 256, cacheMiB: 256}, // the defaults without a limit
		},
		{
			name:       "written values stay",
			server:     []string{"max_in_flight: 3000", "max_cache_bytes: 0"},
			route:      plainRoute,
			wantLevel:  "info",
			wantBudget: budget{inFlight: 3000, bufferedMiB: 64, cacheMiB: 0},
		},
		{
			name:       "too many requests",
			server:     []string{"max_in_flight: 10000"},
			route:      plainRoute,
			wantLevel:  "warn",
			wantBudget: budget{inFlight: 10_000, bufferedMiB: 64, cacheMiB: 64},
		},
		{
			name:       "unlimited requests",
			server:     []string{"max_in_flight: unlimited"},
			route:      plainRoute,
			wantLevel:  "warn",
			wantBudget: budget{inFlight: 1 << 60, bufferedMiB: 64, cacheMiB: 64}, // 1 << 60 stands for unlimited
		},
		{
			name:       "too many bodies",
			server:     []string{"max_buffered_bytes: 536870912"},
			route:      plainRoute,
			wantLevel:  "warn",
			wantBudget: budget{inFlight: 2048, bufferedMiB: 512, cacheMiB: 64},
		},
		{
			// 82 + 64 + 256 MiB, and 200 MiB for 2,048 requests, are more than 512.
			name:       "too large a cache",
			server:     []string{"max_cache_bytes: 268435456"},
			route:      cachedRoute,
			wantLevel:  "warn",
			wantBudget: budget{inFlight: 2048, bufferedMiB: 64, cacheMiB: 256},
		},
		{
			name:       "a cache that no route uses",
			server:     []string{"max_cache_bytes: 268435456"},
			route:      plainRoute,
			wantLevel:  "info",
			wantBudget: budget{inFlight: 2048, bufferedMiB: 64, cacheMiB: 256},
		},

		// Authentication adds a token cache of 64 MiB. At 100 KiB each, 3,300 requests leave less than that.
		{
			name:       "defaults leave room for both caches",
			route:      `{path: /a, upstream: "http://127.0.0.1:1", cache: {ttl_s: 1}, auth_required: true}`,
			wantLevel:  "info",
			wantBudget: budget{inFlight: 2048, bufferedMiB: 64, cacheMiB: 64},
		},
		{
			name:       "a token cache that no route uses",
			server:     []string{"max_in_flight: 3300"},
			route:      plainRoute,
			wantLevel:  "info",
			wantBudget: budget{inFlight: 3300, bufferedMiB: 64, cacheMiB: 64},
		},
		{
			name:       "no room for the token cache",
			server:     []string{"max_in_flight: 3300"},
			route:      `{path: /a, upstream: "http://127.0.0.1:1", auth_required: true}`,
			wantLevel:  "warn",
			wantBudget: budget{inFlight: 3300, bufferedMiB: 64, cacheMiB: 64},
		},

		// The cached answers of forward_auth add 16 MiB. 3,700 requests leave less than that.
		{
			name: "defaults leave room for all three caches",
			route: `{path: /a, upstream: "http://127.0.0.1:1", cache: {ttl_s: 1}, auth_required: true,
                     forward_auth: {url: "http://127.0.0.1:1", ttl_s: 1}}`,
			wantLevel:  "info",
			wantBudget: budget{inFlight: 2048, bufferedMiB: 64, cacheMiB: 64},
		},
		{
			name:       "just enough room without cached answers",
			server:     []string{"max_in_flight: 3700"},
			route:      plainRoute,
			wantLevel:  "info",
			wantBudget: budget{inFlight: 3700, bufferedMiB: 64, cacheMiB: 64},
		},
		{
			name:   "no room for the answers of forward_auth",
			server: []string{"max_in_flight: 3700"},
			route: `{path: /a, upstream: "http://127.0.0.1:1",
                     forward_auth: {url: "http://127.0.0.1:1", ttl_s: 1}}`,
			wantLevel:  "warn",
			wantBudget: budget{inFlight: 3700, bufferedMiB: 64, cacheMiB: 64},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			config := nodetest.ConfigFile("routes:\n  - "+test.route, test.server...)

			options := node.Options{MemoryLimit: cmp.Or(test.memoryLimit, 512*MiB)}
			gateway := harness.StartWithOptions(t, config, options)

			want := fmt.Sprintf(`"max_in_flight":%d,"max_buffered_bytes":%d,"max_cache_bytes":%d`,
				test.wantBudget.inFlight, test.wantBudget.bufferedMiB*MiB, test.wantBudget.cacheMiB*MiB)
			nodetest.WaitForLog(t, gateway, "memory budget", `"level":"`+test.wantLevel+`"`, want)
			// A reload of the same file must lower the defaults in the same way.
			if err := gateway.Gateway.Reload(); err != nil {
				t.Errorf("a reload does not arrive at the same defaults: %v", err)
			}
		})
	}
}

// The configuration is checked against the default size of the cache, before the memory limit lowers it.
func TestWarningIfTheLoweredCacheCannotStoreMaxBodyBytes(t *testing.T) {
	t.Parallel()
	config := nodetest.ConfigFile(`
routes: [{path: "/a", upstream: "http://127.0.0.1:1", cache: {max_body_bytes: 8388608}}]
`)

	// The cache gets an eighth of this, and a body a 32nd of the cache: 2 MiB instead of the configured 8.
	gateway := harness.StartWithOptions(t, config, node.Options{MemoryLimit: 512 << 20})

	nodetest.WaitForLog(t, gateway, "configuration warning",
		"routes[0].cache.max_body_bytes: must be at most", "memory limit")
}

func TestUnknownMemoryLimitIsLogged(t *testing.T) {
	t.Parallel()
	config := nodetest.ConfigFile(`routes: [{path: "/a", upstream: "http://127.0.0.1:1"}]`)

	gateway := harness.StartWithOptions(t, config, node.Options{MemoryLimitErr: errors.New("no cgroup file")})

	nodetest.WaitForLog(t, gateway, `"level":"warn"`, "no cgroup file")
}

// A node allows one request for each 256 KiB of its memory limit, and as many connections in addition. So this one
// allows one request and two connections. max_connections_per_client is raised, or it would refuse the clients first.
func TestMemoryLimitBoundsRequestsAndConnections(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := nodetest.ConfigFile(`routes: [{path: "/a", upstream: "`+upstream.URL+`"}]`,
		"max_connections_per_client: 3")
	gateway := harness.StartWithOptions(t, config, node.Options{MemoryLimit: 256 << 10})
	defer nodetest.HoldRequest(t, gateway, upstream, "/a")()

	// Two more clients get a 503, and keep their connections open. That is one too many.
	closed := make(chan struct{}, 2)
	for range cap(closed) {
		conn, err := net.Dial("tcp", gateway.Addr)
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

	testutil.Receive(t, "an idle connection is closed to make room", closed)
}

// Nobody has written the number in this explanation, so it says where the number comes from. The limits for one client
// are raised, or they would refuse the second request first.
func TestRefusalNamesTheMemoryLimit(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := nodetest.ConfigFile(`routes: [{path: "/a", upstream: "`+upstream.URL+`"}]`,
		"max_in_flight_per_client: 2, max_connections_per_client: 2")
	gateway := harness.StartWithOptions(t, config, node.Options{MemoryLimit: 256 << 10})
	defer nodetest.HoldRequest(t, gateway, upstream, "/a")()

	gateway.Get("/a") // 256 KiB allow only one request

	nodetest.WaitForLog(t, gateway, "server.max_in_flight is 1, a default that depends on the memory limit")
}

// An address gets a quarter of the memory limit, and a connection counts as 256 KiB. So 1 MiB allows it one connection.
func TestMemoryLimitLowersConnectionsPerClient(t *testing.T) {
	t.Parallel()
	config := nodetest.ConfigFile(`routes: [{path: "/a", respond: {}}]`)
	gateway := harness.StartWithOptions(t, config, node.Options{MemoryLimit: 1 << 20})

	// The 429 can precede the request, which net/http takes for a broken connection. So send none.
	nodetest.Dial(t, gateway, "")
	nodetest.Dial(t, gateway, "")
	nodetest.WaitForLog(t, gateway, "server.max_connections_per_client is 1;")
}
