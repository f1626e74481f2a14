package node

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const testSecret = "a-secret-that-is-long-enough-for-a-test"

// BenchmarkChain sends requests through a whole node with all features except Redis, over loopback. The client and the
// upstream do not allocate, so all reported allocations come from the node.
func BenchmarkChain(b *testing.B) {
	_, conn := benchmarkNode(b)
	token := benchmarkToken(b)
	f := func(name, request string) {
		b.Run(name, func(b *testing.B) {
			client := newRawClient(conn, request)
			client.run(b) // fills pools and caches
			b.ReportAllocs()
			for b.Loop() {
				client.run(b)
			}
		})
	}

	f("get", "GET /api/1?a=b HTTP/1.1\r\nHost: a.example\r\nUser-Agent: bench\r\nAccept: */*\r\n"+
		"Authorization: Bearer "+token+"\r\n\r\n")
	f("three backends", "GET /pool/1 HTTP/1.1\r\nHost: a.example\r\n\r\n") // their latencies are compared
	f("post", "POST /api/1 HTTP/1.1\r\nHost: a.example\r\nUser-Agent: bench\r\nAuthorization: Bearer "+token+
		"\r\nContent-Type: text/plain\r\nContent-Length: 16\r\n\r\n0123456789abcdef")
}

// BenchmarkExceptions compares a node that has a full list of blocks and overrides with a node that has none. The nodes
// take turns, so that a busy machine slows both alike. Run it with -cpu 1, so that the ratio is one of CPU time.
func BenchmarkExceptions(b *testing.B) {
	const requestsPerTurn = 100

	_, emptyConn := benchmarkNode(b)
	full, fullConn := benchmarkNode(b)
	fillExceptions(full.shared.exceptions)

	request := "GET /api/1 HTTP/1.1\r\nHost: a.example\r\nAuthorization: Bearer " + benchmarkToken(b) + "\r\n\r\n"
	clients := []*rawClient{newRawClient(emptyConn, request), newRawClient(fullConn, request)}

	var took [2]time.Duration
	for b.Loop() {
		for i, client := range clients {
			start := time.Now()
			for range requestsPerTurn {
				client.run(b)
			}
			took[i] += time.Since(start)
		}
	}
	b.ReportMetric(took[1].Seconds()/took[0].Seconds(), "full/empty")
}

// fillExceptions adds entries of all kinds until the list is full. The networks have every length from /8 to /32, which
// is the worst case for an IPv4 client.
func fillExceptions(list *exceptions.List) {
	terms := exceptions.Terms{Until: time.Now().Add(time.Hour)}

	for i := 0; ; i++ {
		ip := netip.AddrFrom4([4]byte{10, byte(i), byte(i >> 8), 0})
		name := fmt.Sprint("user-", i)

		for _, subject := range []exceptions.Subject{
			{Network: testutil.Must(ip.Prefix(8 + i%25))},
			{User: name},
			{Limit: "calls", Key: name},
		} {
			if _, err := list.Set(exceptions.Exception{Subject: subject, Terms: terms}); err != nil {
				return
			}
		}
	}
}

// BenchmarkReload adds a route to 3,000 others. That includes the warnings and the diff.
func BenchmarkReload(b *testing.B) {
	f := func(name, defaults string, route func(i int) string) {
		b.Run(name, func(b *testing.B) {
			text := []byte("server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}\nadmin: {port: 0}\n" +
				"jwt: {secret: " + testSecret + "}\ndefaults: " + defaults + "\nroutes:\n")
			for i := range 3000 {
				text = fmt.Appendf(text, "  - {%s}\n", route(i))
			}
			node := runNode(b, string(text))

			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				changed := fmt.Appendf(text, "  - {path: /new/%d, upstream: \"http://127.0.0.1:2\"}\n", i)
				if err := errors.Join(os.WriteFile(node.options.Path, changed, 0o600), node.Reload()); err != nil {
					b.Fatal(err)
				}
			}
		})
	}

	const upstream = `, upstream: "http://127.0.0.1:1"`
	const rules = "auth_required: true, retry: {attempts: 2}, " +
		"rate_limit: [{name: users, key_by: user, rps: 100}, {name: addresses, key_by: ip, rps: 100}]"
	path := func(i int) string { return fmt.Sprintf("path: /route/%d/*", i) }
	caFile, _ := testutil.WriteCertificate(b, b.TempDir(), "ca")

	f("paths", "{}", func(i int) string { return path(i) + upstream + ", " + rules })
	f("defaults", "{"+rules+"}", func(i int) string { return path(i) + upstream })
	f("hosts", "{"+rules+"}", func(i int) string {
		return fmt.Sprintf("path: /*, hosts: h%d.example", i) + upstream
	})
	f("variants", "{"+rules+"}", func(i int) string {
		return path(i/2) + upstream + []string{"", ", query: {beta: 1}"}[i%2]
	})
	f("redirects", "{}", func(i int) string { return path(i) + ", redirect: {to: /new}" })
	f("ca_file", fmt.Sprintf("{upstream_tls: {ca_file: %q}}", caFile), func(i int) string {
		return path(i) + `, upstream: "https://127.0.0.1:1"`
	})
}

// benchmarkToken returns a token that benchmarkNode accepts.
func benchmarkToken(b *testing.B) string {
	cfg := auth.DefaultConfig()
	cfg.Secret = secret.List{testSecret}
	token, err := auth.SignToken(auth.Issuers{cfg}, "alice", time.Hour, time.Now(), nil)
	if err != nil {
		b.Fatal(err)
	}
	return token
}

// benchmarkNode returns a node with all features except Redis, and a connection to it.
func benchmarkNode(b *testing.B) (*Node, net.Conn) {
	startUpstream := func() (url string) {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		go respondRaw(listener)
		b.Cleanup(func() { _ = listener.Close() })
		return "http://" + listener.Addr().String()
	}
	pool := fmt.Sprintf("[{url: %q}, {url: %q}, {url: %q}]", startUpstream(), startUpstream(), startUpstream())

	node := runNode(b, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
log: {access: all}
jwt: {secret: `+testSecret+`}
cors: {allow_origins: ["https://app.example"]}
global_rate_limit: {rps: 100000, burst: 100000000, key_by: global}
routes:
  - path: /pool/*
    upstreams: `+pool+`
  - path: /api/*
    upstream: "`+startUpstream()+`"
    auth_required: true
    strip_prefix: /api
    rate_limit:
      - {rps: 100000, burst: 100000000, key_by: user}
      - {rps: 100000, burst: 100000000, key_by: ip}
`)

	conn, err := net.Dial("tcp", node.Addr())
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = conn.Close() })
	return node, conn
}

// runNode runs a node until the benchmark ends.
func runNode(b *testing.B, text string) *Node {
	path := filepath.Join(b.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		b.Fatal(err)
	}
	n, err := New(Options{Path: path, Log: io.Discard, Lookup: noVariables})
	if err != nil {
		b.Fatal(err)
	}
	stopped := make(chan error, 1)
	go func() { stopped <- n.Run(b.Context()) }()
	b.Cleanup(func() { <-stopped })
	return n
}

// respondRaw sends the same response to every request.
func respondRaw(l net.Listener) {
	response := []byte("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\nok")
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			buf := make([]byte, 16<<10)
			for {
				if n, err := c.Read(buf); err != nil || n == 0 {
					return
				}
				if _, err := c.Write(response); err != nil {
					return
				}
			}
		}()
	}
}

// rawClient repeats one request without allocating.
type rawClient struct {
	conn    net.Conn
	request []byte
	r       *bufio.Reader
}

func newRawClient(conn net.Conn, request string) *rawClient {
	return &rawClient{conn: conn, request: []byte(request), r: bufio.NewReader(conn)}
}

// run sends the request once, and reads the response of respondRaw.
func (c *rawClient) run(b *testing.B) {
	if _, err := c.conn.Write(c.request); err != nil {
		b.Fatal(err)
	}
	line, err := c.r.ReadSlice('\n')
	if err != nil || !bytes.HasPrefix(line, []byte("HTTP/1.1 200")) {
		b.Fatalf("got %q, %v", line, err)
	}
	for len(line) > len("\r\n") {
		if line, err = c.r.ReadSlice('\n'); err != nil {
			b.Fatal(err)
		}
	}
	if _, err := c.r.Discard(len("ok")); err != nil {
		b.Fatal(err)
	}
}
