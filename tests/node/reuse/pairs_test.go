package reuse

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n"

func get(path, lines string) string {
	return "GET " + path + " HTTP/1.1\r\nHost: a\r\n" + lines + "\r\n"
}

func withBody(method, path, body string) string {
	return fmt.Sprintf("%s %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", method, path, len(body), body)
}

func response(status int, body string) string {
	return fmt.Sprintf("HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s", status, len(body), body)
}

// listen calls serve for each connection, and returns the address.
func listen(t *testing.T, serve func(net.Conn)) string {
	port := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = port.Close() })

	go func() {
		for {
			conn, err := port.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				serve(conn)
			}()
		}
	}()
	return port.Addr().String()
}

func startNode(t *testing.T, upstream string) *harness.Node {
	return harness.Start(t, nodetest.ConfigFile(`
routes:
  - {path: /private, upstream: "${UPSTREAM}", auth_required: true}
  - {path: /large, respond: {body: `+strings.Repeat("x", 10_000)+`}}
  - path: "/*"
    upstream: "${UPSTREAM}"
    methods: [GET, POST, CONNECT]
    max_body_bytes: unlimited
    connections: {idle_timeout_ms: 60000, connect_timeout_ms: 60000}
`), "UPSTREAM="+upstream)
}

// pair is an odd request of one user, which the POSTs of another user follow.
type pair struct {
	name     string
	request  string
	response string // of the upstream, which sends it before it reads the body
	status   int    // for the first user

	// spoils means that later requests on the upstream's connection get a wrong response.
	spoils bool
	// reuses means that both connections must be kept.
	reuses bool
}

// The test acts as a load balancer with a pool: it sends both users' requests on one connection, unless the gateway has
// said that it closes it.
func TestNextUserGetsTheirOwnResponse(t *testing.T) {
	t.Parallel()
	const chunked = "POST /private HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
	ok := response(200, "ok")
	smuggled := strings.Repeat(get("/odd", ""), 1000)

	for _, p := range []pair{
		{name: "an ordinary request", request: get("/odd", ""), response: ok, status: 200, reuses: true},
		{name: "an ordinary error", request: get("/odd", ""), response: response(401, "no"), status: 401, reuses: true},
		{name: "early hints", request: get("/odd", ""), response: "HTTP/1.1 103 X\r\n\r\n" + ok, status: 200, reuses: true},
		{name: "an upgrade that is not forwarded", request: get("/odd", "Upgrade: h2c\r\n"), response: ok, status: 200, reuses: true},

		{name: "a refused WebSocket", request: get("/odd", upgrade), response: response(401, "no"), status: 401, spoils: true},
		{name: "an ignored WebSocket", request: get("/odd", upgrade), response: response(200, smuggled+smuggled+smuggled), status: 200, spoils: true},
		{name: "an unrequested 101", request: get("/odd", ""), response: "HTTP/1.1 101 X\r\n\r\n", status: 502, spoils: true},
		{name: "CONNECT", request: withBody("CONNECT", "/odd", ""), response: response(403, "no"), status: 403, spoils: true},
		{name: "a Kerberos login", request: get("/odd", "Authorization: Negotiate a\r\n"), response: ok, status: 200, spoils: true},
		{name: "HEAD", request: withBody("HEAD", "/odd", ""), response: strings.TrimSuffix(ok, "ok"), status: 200, spoils: true},
		{name: "a 204 with a length", request: get("/odd", ""), response: strings.TrimSuffix(response(204, "ok"), "ok"), status: 204, spoils: true},
		{name: "two responses", request: get("/odd", ""), response: ok + ok, status: 200, spoils: true},
		{name: "a malformed response", request: get("/odd", ""), response: "nonsense\r\n\r\n", status: 502, spoils: true},
		{name: "an announced close", request: get("/odd", ""), response: "HTTP/1.0 200 X\r\nContent-Length: 0\r\n\r\n", status: 200, spoils: true},
		{name: "an upload that the upstream refuses", request: withBody("POST", "/odd", strings.Repeat(smuggled, 100)), response: response(413, "no"), status: 413},

		{name: "a refused small upload", request: withBody("POST", "/private", get("/odd", "")), status: 401, reuses: true},
		{name: "a refused upload", request: withBody("POST", "/private", smuggled), status: 401, reuses: true},
		{name: "a refused large upload", request: withBody("POST", "/private", strings.Repeat(smuggled, 20)), status: 401},
		{name: "a refused chunked upload", request: chunked + nodetest.Chunk(20_000) + nodetest.Chunk(0), status: 401},
		{name: "an ignored upload", request: withBody("POST", "/large", smuggled), status: 200},
		{name: "a WebSocket that the gateway refuses", request: get("/private", upgrade), status: 401, reuses: true},
		{name: "a malformed request", request: get("/odd", "a b\r\n"), status: 400},
	} {
		t.Run(testutil.CaseName(p.name), func(t *testing.T) {
			t.Parallel()
			n := startNode(t, "http://"+listen(t, p.serveUpstream))
			b := &balancer{t: t, node: n}
			upstreamConn := b.checkPost("before")

			if resp, _ := b.send(p.request); resp.StatusCode != p.status {
				t.Errorf("the first user got status %d, want %d", resp.StatusCode, p.status)
			}

			for i := range 3 {
				isSame := b.checkPost(fmt.Sprint("after ", i)) == upstreamConn
				if p.reuses && (!isSame || b.conns > 1) {
					t.Errorf("the client needed %d connections, and the upstream's was kept: %v", b.conns, isSame)
				}
			}
		})
	}
}

// serveUpstream responds to /odd as the pair says. Other requests get their body back, and the connection's address.
func (p pair) serveUpstream(conn net.Conn) {
	reader := bufio.NewReader(conn)
	wrong := ""
	for {
		req, err := http.ReadRequest(reader)
		if err != nil {
			return
		}

		if req.URL.Path != "/odd" {
			body, _ := io.ReadAll(req.Body)
			fmt.Fprint(conn, cmp.Or(wrong, response(200, fmt.Sprintf("%s from %s", body, conn.RemoteAddr()))))
			continue
		}

		fmt.Fprint(conn, p.response)
		_, _ = io.Copy(io.Discard, req.Body)
		if p.spoils {
			wrong = response(404, "another server")
		}
	}
}

// balancer has a pool of one connection to the gateway.
type balancer struct {
	t      *testing.T
	node   *harness.Node
	conn   net.Conn
	reader *bufio.Reader
	conns  int // how many it has opened
}

func (b *balancer) send(request string) (resp *http.Response, body string) {
	b.t.Helper()
	if b.conn == nil {
		b.conn, b.reader = nodetest.Dial(b.t, b.node, "")
		b.conns++
	}

	method, _, _ := strings.Cut(request, " ")
	fmt.Fprint(b.conn, request)
	resp, err := http.ReadResponse(b.reader, &http.Request{Method: method})
	if err != nil {
		b.t.Fatalf("%.30q got no response: %v", request, err)
	}
	body = string(testutil.Must(io.ReadAll(resp.Body)))

	if resp.Close {
		_ = b.conn.Close()
		b.conn = nil
	}
	return resp, body
}

// checkPost sends a POST of the second user, and returns the connection on which the upstream has received it.
func (b *balancer) checkPost(text string) (upstreamConn string) {
	b.t.Helper()
	resp, body := b.send(withBody("POST", "/echo", text))

	upstreamConn, isOwn := strings.CutPrefix(body, text+" from ")
	if resp.StatusCode != 200 || !isOwn {
		b.t.Fatalf("the second user got status %d and %.100q, want %q", resp.StatusCode, body, text)
	}
	return upstreamConn
}
