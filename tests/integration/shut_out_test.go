package integration

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// longRequest is a kind of request that stays in progress until the upstream of [holdOpen] is released.
type longRequest struct {
	name    string // is also the last segment of its path
	method  string // empty: GET
	isHTTP2 bool
	headers []string
}

func longRequests() []longRequest {
	return []longRequest{
		{name: "websocket", headers: []string{
			"Connection", "Upgrade",
			"Upgrade", "websocket",
			"Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==",
			"Sec-WebSocket-Version", "13",
		}},
		{name: "events"},
		{name: "events", isHTTP2: true},
		{name: "poll"},
		{name: "poll", isHTTP2: true},
		{name: "download"},
		{name: "download", isHTTP2: true},
		{name: "grpc", method: http.MethodPost, isHTTP2: true, headers: []string{"Content-Type", "application/grpc"}},
		{name: "watch", method: http.MethodPost, isHTTP2: true, headers: []string{"Content-Type", "application/grpc"}},
	}
}

// holdOpen returns an upstream for [longRequests], which counts the requests that it holds. Once release is closed, it
// completes each response with "end".
func holdOpen(held *atomic.Int32, release <-chan struct{}) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		held.Add(1)
		defer held.Add(-1)

		var body io.Writer = w
		gone := r.Context().Done()

		switch {
		case strings.HasSuffix(r.URL.Path, "/websocket"):
			conn, _, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n"+
				"Upgrade: websocket\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
			body = conn
			gone = whenClosed(conn)
		case strings.HasSuffix(r.URL.Path, "/events"):
			nodetest.SendEvent(w, "data: first\n\n")
		case strings.HasSuffix(r.URL.Path, "/grpc"):
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
			_ = http.NewResponseController(w).Flush()
		case strings.HasSuffix(r.URL.Path, "/download"):
			_, _ = w.Write(make([]byte, 12<<20)) // more than fits into the buffers of a client that does not read
		}

		select {
		case <-release:
			_, _ = io.WriteString(body, "end")
		case <-gone:
		}
	}
}

// whenClosed returns a channel that is closed when the peer has closed the connection.
func whenClosed(conn io.Reader) <-chan struct{} {
	closed := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, conn)
		close(closed)
	}()
	return closed
}

// ending is how a long request has ended for its client.
type ending struct {
	status     int
	grpcStatus string
	isComplete bool // the body has arrived up to "end"
	isBroken   bool // the client has got an error instead of the end of the body
}

// begin sends the request in the background. Its client reads nothing of the body until finish is called.
func (r longRequest) begin(t *testing.T, client *http.Client, url string, headers []string) (finish func() ending) {
	responses := make(chan *http.Response, 1)
	go func() {
		method := cmp.Or(r.method, http.MethodGet)
		resp, err := (*harness.Client)(client).Open(t.Context(), method, url, "", slices.Concat(r.headers, headers)...)
		if err != nil {
			t.Errorf("%s: %v", url, err)
			resp = &http.Response{Body: http.NoBody}
		}
		responses <- resp
	}()

	return func() ending {
		resp := testutil.Receive(t, "the response to "+url, responses)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)

		return ending{
			status:     resp.StatusCode,
			grpcStatus: cmp.Or(resp.Trailer.Get("Grpc-Status"), resp.Header.Get("Grpc-Status")),
			isComplete: strings.HasSuffix(string(body), "end"),
			isBroken:   err != nil,
		}
	}
}

// wantEnding returns what the client must see if its request is ended with a status of 401 or 403.
func (r longRequest) wantEnding(status int) ending {
	switch r.name {
	case "poll":
		return ending{status: status}
	case "websocket":
		return ending{status: http.StatusSwitchingProtocols}
	case "grpc", "watch": // a watch has no response yet
		codes := map[int]string{http.StatusUnauthorized: "16", http.StatusForbidden: "7"}
		return ending{status: http.StatusOK, grpcStatus: codes[status]}
	}
	return ending{status: http.StatusOK, isBroken: true}
}

// shutOutRoutes have the user named by a credential, an authorization service and a middleware.
const shutOutRoutes = `
api_keys:
  - {name: filed, hash: %[1]q}
defaults: {upstream: "${UPSTREAM}", timeout_ms: unlimited}
routes:
  - {path: "/private/*", auth_required: true}
  - path: "/service/*"
    forward_auth: &service
      {url: %[2]q, user_header: X-User, claims: {org: X-Org}, request_headers: [X-Name, X-Customer]}
  - {path: "/middleware/*", auth_optional: true, middleware: [name_user]}
  - {path: "/public/*"}

  - {path: [/private/grpc, /private/watch], upstream: %[3]q, auth_required: true}
  - {path: [/service/grpc, /service/watch], upstream: %[3]q, forward_auth: *service}
  - {path: [/middleware/grpc, /middleware/watch], upstream: %[3]q, auth_optional: true, middleware: [name_user]}
  - {path: [/public/grpc, /public/watch], upstream: %[3]q}
`

// startShutOutCluster starts two nodes with [shutOutRoutes]. On the routes with the service and with the middleware,
// the header X-Name names the user, and X-Customer is its claim org.
func startShutOutCluster(t *testing.T, redis *harness.Redis, upstream *harness.Upstream) []*harness.Node {
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-User", r.Header.Get("X-Name"))
		w.Header().Set("X-Org", r.Header.Get("X-Customer"))
	})
	nameUser := func(c fiber.Ctx) error {
		middleware.SetUser(c, c.Get("X-Name"), map[string]string{"org": c.Get("X-Customer")})
		return c.Next()
	}

	sections := fmt.Sprintf(shutOutRoutes, nodetest.KeyHash("key-in-the-file"), service, "h2c://"+upstream.Addr)
	config := proxiedConfig(redis.Addr, sections)
	config.Server += ", write_timeout_ms: 600000"
	config.Upstream = upstream.URL

	nodes := harness.StartClusterWith(t, 2, config, func(c harness.Config) *harness.Node {
		return harness.StartWithMiddleware(t, c.YAML(), middleware.Handlers{"name_user": nameUser})
	})
	harness.WaitForRedis(t, nodes...)
	return nodes
}

// shutOut is a caller, and how an operator shuts it out.
type shutOut struct {
	victim  []string // the headers of its requests
	control []string // the headers of a similar caller, whose requests must continue
	act     func()
}

func TestShuttingOutACallerEndsItsRequests(t *testing.T) {
	t.Parallel()
	bearer := func(t *testing.T, claims map[string]any) []string {
		return []string{"Authorization", nodetest.TokenWith(t, claims)}
	}
	blockAnn := func(t *testing.T, node *harness.Node) func() {
		return func() { administer(t, node, "POST /blocks", `{"user": "ann", "for_s": 3600}`) }
	}

	tests := []struct {
		name    string
		route   string
		prepare func(t *testing.T, nodes []*harness.Node) shutOut

		wantStatus int
		wantCause  string
	}{
		{
			name:  "a user is blocked",
			route: "/private/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  bearer(t, map[string]any{"sub": "ann"}),
					control: bearer(t, map[string]any{"sub": "bob"}),
					act:     blockAnn(t, nodes[0]),
				}
			},
			wantStatus: 403,
			wantCause:  "is blocked",
		},
		{
			name:  "the user of an authorization service is blocked",
			route: "/service/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  []string{"X-Name", "ann"},
					control: []string{"X-Name", "bob"},
					act:     blockAnn(t, nodes[0]),
				}
			},
			wantStatus: 403,
			wantCause:  "is blocked",
		},
		{
			name:  "the user of a middleware is blocked",
			route: "/middleware/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  []string{"X-Name", "ann"},
					control: []string{"X-Name", "bob"},
					act:     blockAnn(t, nodes[0]),
				}
			},
			wantStatus: 403,
			wantCause:  "is blocked",
		},
		{
			name:  "a user is blocked whom a middleware has renamed",
			route: "/middleware/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  append(bearer(t, map[string]any{"sub": "ann"}), "X-Name", "team"),
					control: append(bearer(t, map[string]any{"sub": "bob"}), "X-Name", "team"),
					act:     blockAnn(t, nodes[0]),
				}
			},
			wantStatus: 403,
			wantCause:  "is blocked",
		},
		{
			name:  "a claim of a JWT is blocked",
			route: "/private/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  bearer(t, map[string]any{"org": "acme"}),
					control: bearer(t, map[string]any{"org": "beta"}),
					act:     func() { administer(t, nodes[0], "POST /blocks", blockOfAcme) },
				}
			},
			wantStatus: 403,
			wantCause:  "claim org=acme is blocked",
		},
		{
			name:  "a claim from an authorization service is blocked",
			route: "/service/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  []string{"X-Name", "ann", "X-Customer", "acme"},
					control: []string{"X-Name", "ann", "X-Customer", "beta"},
					act:     func() { administer(t, nodes[0], "POST /blocks", blockOfAcme) },
				}
			},
			wantStatus: 403,
			wantCause:  "claim org=acme is blocked",
		},
		{
			name:  "a claim from a middleware is blocked",
			route: "/middleware/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  []string{"X-Name", "ann", "X-Customer", "acme"},
					control: []string{"X-Name", "ann", "X-Customer", "beta"},
					act:     func() { administer(t, nodes[0], "POST /blocks", blockOfAcme) },
				}
			},
			wantStatus: 403,
			wantCause:  "claim org=acme is blocked",
		},
		{
			name:  "an address is blocked",
			route: "/public/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				act := func() { administer(t, nodes[0], "POST /blocks", `{"address": "203.0.113.1", "for_s": 600}`) }
				return shutOut{
					victim:  []string{"X-Forwarded-For", "203.0.113.1"},
					control: []string{"X-Forwarded-For", "203.0.113.2"},
					act:     act,
				}
			},
			wantStatus: 403,
			wantCause:  "203.0.113.1",
		},
		{
			name:  "a JWT is revoked",
			route: "/private/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  bearer(t, map[string]any{"jti": "stolen"}),
					control: bearer(t, map[string]any{"jti": "another"}),
					act:     func() { revokeStolenToken(t, nodes[0]) },
				}
			},
			wantStatus: 401,
			wantCause:  "revoked",
		},
		{
			name:  "a user's JWTs are revoked",
			route: "/private/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  bearer(t, map[string]any{"sub": "ann"}),
					control: bearer(t, map[string]any{"sub": "bob"}),
					act:     func() { administer(t, nodes[0], "POST /auth/revocations", `{"user": "ann"}`) },
				}
			},
			wantStatus: 401,
			wantCause:  "revoked",
		},
		{
			name:  "an API key is deleted",
			route: "/private/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				return shutOut{
					victim:  []string{"X-API-Key", addKey(t, nodes[0], `{"name": "shop"}`)},
					control: []string{"X-API-Key", addKey(t, nodes[0], `{"name": "other"}`)},
					act:     func() { deleteKey(t, nodes[0], "shop") },
				}
			},
			wantStatus: 401,
			wantCause:  "the API key shop was deleted",
		},
		{
			name:  "an API key is rotated out",
			route: "/private/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				victim := addKey(t, nodes[0], `{"name": "shop"}`)
				control := addKey(t, nodes[0], `{"name": "other"}`)
				act := func() {
					rotateKey(t, nodes[0], "other", `{"overlap_s": 3600}`)
					rotateKey(t, nodes[0], "shop", `{"overlap_s": 0}`)
				}
				return shutOut{victim: []string{"X-API-Key", victim}, control: []string{"X-API-Key", control}, act: act}
			},
			wantStatus: 401,
			wantCause:  "the API key shop was rotated",
		},
		{
			name:  "an API key is replaced in the file",
			route: "/private/",
			prepare: func(t *testing.T, nodes []*harness.Node) shutOut {
				act := func() {
					for _, node := range nodes {
						editConfigFile(t, node, nodetest.KeyHash("key-in-the-file"), nodetest.KeyHash("its-successor"))
					}
				}
				return shutOut{
					victim:  []string{"X-API-Key", "key-in-the-file"},
					control: []string{"X-API-Key", addKey(t, nodes[0], `{"name": "other"}`)},
					act:     act,
				}
			},
			wantStatus: 401,
			wantCause:  "the API key filed was removed from the configuration",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var held atomic.Int32
			release := make(chan struct{})
			redis := harness.StartRedis(t)
			upstream := harness.StartUpstream(t)
			upstream.Handle(holdOpen(&held, release))
			nodes := startShutOutCluster(t, redis, upstream)
			caller := test.prepare(t, nodes)

			// Both callers send each kind of request to each node. Over HTTP/2, they share one connection.
			clients := map[bool]*http.Client{false: {Transport: &http.Transport{}}, true: nodetest.HTTP2Client(t, nil)}
			clients[true].Timeout = 0 // the control's requests last as long as the test
			var checkVictims, checkControls []func()
			for _, node := range nodes {
				for i, r := range longRequests() {
					url := node.URL(test.route + r.name)
					id := "victim-" + strconv.Itoa(i)
					client := clients[r.isHTTP2]
					control := r.begin(t, client, url, caller.control)
					victim := r.begin(t, client, url, append([]string{"X-Request-Id", id}, caller.victim...))

					checkVictims = append(checkVictims, func() {
						status := `"status":` + strconv.Itoa(test.wantStatus)
						nodetest.WaitForLog(t, node, id, status, "ended in progress", test.wantCause)
						if got, want := victim(), r.wantEnding(test.wantStatus); got != want {
							t.Errorf("the victim's %+v: got %+v, want %+v", r, got, want)
						}
					})
					checkControls = append(checkControls, func() {
						if got := control(); !got.isComplete || got.isBroken {
							t.Errorf("the control's %+v: got %+v, want it to complete", r, got)
						}
					})
				}
			}
			each := int32(len(checkVictims))
			testutil.Eventually(t, "the upstream holds all requests", func() bool { return held.Load() == 2*each })

			// The loss of Redis neither ends the control's requests, nor saves the victim's.
			caller.act()
			redis.Stop()

			for _, check := range checkVictims {
				check()
			}
			testutil.Eventually(t, "the upstream holds only the control's", func() bool { return held.Load() == each })

			close(release)
			for _, check := range checkControls {
				check()
			}
		})
	}
}

// An expired credential's streams continue, so an operator must still be able to end them.
func TestRevocationEndsTheStreamOfAnExpiredCredential(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "gateway")
	clientFile, clientKeyFile := testutil.WriteCertificate(t, dir, "carl") // it is self-signed, and so its own CA
	client := nodetest.HTTP2Client(t, &tls.Config{
		InsecureSkipVerify: true,
		Certificates:       []tls.Certificate{testutil.Must(tls.LoadX509KeyPair(clientFile, clientKeyFile))},
	})

	var held atomic.Int32
	upstream := harness.StartUpstream(t)
	upstream.Handle(holdOpen(&held, nil))
	clock := testutil.NewRunningClock()
	node := startNodeWithClock(t, harness.Config{
		Token:    adminToken,
		Upstream: upstream.URL,
		Server: fmt.Sprintf("drain_delay_ms: 0, tls: {cert_file: %q, key_file: %q, client_ca_file: %q}",
			certFile, keyFile, clientFile),
		Sections: `routes: [{path: /events, upstream: "${UPSTREAM}", auth_required: true}]`,
	}, clock)

	events := longRequest{name: "events"}
	url := "https://" + node.Addr + "/events"
	events.begin(t, client, url, []string{"Authorization", nodetest.TokenWith(t, map[string]any{"jti": "stolen"})})
	events.begin(t, client, url, nil)
	testutil.Eventually(t, "both streams are open", func() bool { return held.Load() == 2 })
	clock.Advance(30 * 24 * time.Hour)

	expectAdmin(t, node, "POST /auth/revocations", `{"jti": "stolen"}`, http.StatusOK)
	nodetest.WaitForLog(t, node, `"user":"ann"`, "ended in progress", "revoked")

	expectAdmin(t, node, "POST /auth/revocations", `{"user": "cert:carl"}`, http.StatusOK)
	nodetest.WaitForLog(t, node, `"user":"cert:carl"`, "ended in progress", "revoked")
}

// A stored response is complete in memory, and its request is logged before the client has read it.
func TestBlockEndsADownloadFromTheCache(t *testing.T) {
	t.Parallel()
	const size = 30 << 20 // more than fits into the buffers of a client that does not read
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=600")
		w.Header().Set("Content-Length", strconv.Itoa(size))
		_, _ = w.Write(make([]byte, size))
	})
	config := proxiedConfig(noRedis, `routes: [{path: /a, upstream: "${UPSTREAM}", cache: {max_body_bytes: 33554432}}]`)
	config.Server += ", write_timeout_ms: 600000, max_cache_bytes: 1073741824"
	config.Upstream = upstream.URL
	node := startNode(t, config)
	node.Get("/a")

	beginDownload := func(client string) *http.Response {
		_, r := nodetest.Dial(t, node, "GET /a HTTP/1.1\r\nHost: "+node.Addr+"\r\nX-Forwarded-For: "+client+"\r\n\r\n")
		return readCacheHit(t, r)
	}
	control := beginDownload("203.0.113.2")
	victim := beginDownload("203.0.113.1")

	expectAdmin(t, node, "POST /blocks", `{"address": "203.0.113.1", "for_s": 600}`, http.StatusOK)
	testutil.Eventually(t, "one connection is left", func() bool { return nodetest.OpenConns(t, node) == 1 })

	if n, err := io.Copy(io.Discard, victim.Body); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("the victim got %d bytes and error %v, want a part", n, err)
	}
	if n, err := io.Copy(io.Discard, control.Body); err != nil {
		t.Errorf("the control got %d bytes and error %v, want all", n, err)
	}
}

// readCacheHit reads the header of a response, which must come from the cache.
func readCacheHit(t *testing.T, r *bufio.Reader) *http.Response {
	t.Helper()
	resp := testutil.Must(http.ReadResponse(r, nil))
	if status := resp.Header.Get("Cache-Status"); !strings.Contains(status, "hit") {
		t.Fatalf("got status %d and Cache-Status %q, want a hit", resp.StatusCode, status)
	}
	return resp
}
