//go:build containers

package containers

import (
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/wait"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// withNginxFiles starts nginx as docker-compose.yml does. changes are pairs of old and new text in its files.
func withNginxFiles(t *testing.T, changes ...string) testcontainers.CustomizeRequestOption {
	t.Helper()

	texts := map[string]string{}
	for _, path := range testutil.Must(filepath.Glob(harness.Path("deploy/nginx/[^.]*"))) {
		texts[filepath.Base(path)] = string(testutil.Must(os.ReadFile(path)))
	}

	for change := range slices.Chunk(changes, 2) {
		found := false
		for name, text := range texts {
			found = found || strings.Contains(text, change[0])
			texts[name] = strings.ReplaceAll(text, change[0], change[1])
		}
		if !found {
			t.Fatalf("no file in deploy/nginx contains %q, which this test replaces", change[0])
		}
	}

	var files []testcontainers.ContainerFile
	for name, text := range texts {
		files = append(files, testcontainers.ContainerFile{
			Reader:            strings.NewReader(text),
			ContainerFilePath: "/etc/nginx/conf.d/" + name,
			FileMode:          0o644,
		})
	}

	return func(req *testcontainers.GenericContainerRequest) error {
		req.Files = files
		req.Cmd = []string{"sh", "/etc/nginx/conf.d/start.sh"}
		return nil
	}
}

// nginx is the load balancer of Docker Compose on this machine's loopback interface. The test controls its DNS.
type nginx struct {
	t         *testing.T
	port      string // of all gateways, which differ in their loopback addresses
	addresses atomic.Pointer[[]string]

	trustedProxies string // the variable TRUSTED_PROXIES; set it before start

	url, addr, grpcAddr, adminAddr string // set by start
}

// newNginx prepares an nginx for gateways with these IP addresses.
func newNginx(t *testing.T, addresses ...string) *nginx {
	t.Helper()
	testutil.RequireLinux(t, "containers on the network of the host")

	n := &nginx{t: t, port: strconv.Itoa(testutil.Ports(t, 1)[0])}
	n.resolveTo(addresses...)
	return n
}

// resolveTo changes the addresses of the name "nodes".
func (n *nginx) resolveTo(addresses ...string) { n.addresses.Store(&addresses) }

// start returns when nginx has looked up the gateways. changes are as for [withNginxFiles]. nginx runs in a container,
// with the files of deploy/nginx.
func (n *nginx) start(changes ...string) {
	n.t.Helper()
	addrs := testutil.Addresses(testutil.Ports(n.t, 3))
	n.addr = addrs[0]
	n.url = "http://" + n.addr
	n.grpcAddr = addrs[1]
	n.adminAddr = addrs[2]

	resolver, lookups := n.startDNS()
	changes = append(changes,
		"127.0.0.11", resolver,
		"listen 80 ", "listen "+n.addr+" ",
		"listen 81 ", "listen "+n.grpcAddr+" ",
		"listen 9901;", "listen "+n.adminAddr+";",
		"nodes:8080", "nodes:"+n.port,
		"nodes:9901", "nodes:"+n.port)

	harness.StartContainer(n.t, harness.ComposeImage("nginx"),
		withNginxFiles(n.t, changes...),
		testcontainers.WithEnv(map[string]string{"TRUSTED_PROXIES": n.trustedProxies}),
		harness.WithHostNetwork(),
		testcontainers.WithWaitStrategy(wait.ForExec([]string{"test", "-s", "/run/nginx.pid"})))

	// nginx asks again only when it has the first answer.
	testutil.Eventually(n.t, "nginx has looked up the gateways", func() bool { return lookups.Load() >= 2 })
}

// startDNS answers every query with the current addresses. It returns its own address, and a count of its answers.
func (n *nginx) startDNS() (addr string, answers *atomic.Int32) {
	conn := testutil.Must(net.ListenPacket("udp", "127.0.0.1:0"))
	n.t.Cleanup(func() { _ = conn.Close() })
	answers = new(atomic.Int32)

	go func() {
		packet := make([]byte, 512)
		for {
			size, client, err := conn.ReadFrom(packet)
			if err != nil {
				return
			}
			var message dnsmessage.Message
			if err := message.Unpack(packet[:size]); err != nil {
				continue
			}

			message.Response = true
			for _, address := range *n.addresses.Load() {
				message.Answers = append(message.Answers, dnsmessage.Resource{
					Header: dnsmessage.ResourceHeader{Name: message.Questions[0].Name, Class: dnsmessage.ClassINET},
					Body:   &dnsmessage.AResource{A: netip.MustParseAddr(address).As4()},
				})
			}
			_, _ = conn.WriteTo(testutil.Must(message.Pack()), client) // nginx asks again
			answers.Add(1)
		}
	}()
	return conn.LocalAddr().String(), answers
}

// serve lets a handler stand in for the gateway with this IP address.
func (n *nginx) serve(address string, handler http.Handler) {
	listener := testutil.Must(net.Listen("tcp", net.JoinHostPort(address, n.port)))
	server := &http.Server{Handler: handler, Protocols: echoserver.Protocols(), ReadHeaderTimeout: testutil.Timeout}
	n.t.Cleanup(func() { _ = server.Close() })
	go func() { _ = server.Serve(listener) }() // always returns an error
}

// request is one of the kinds of requests that default.conf tells apart.
type request struct {
	name, method, body, contentType string
	isHTTP2, isChunked              bool
}

// requestsOfEachKind returns a request for each way in which nginx can forward one. A GET without a body uses the pool
// of connections, gRPC uses HTTP/2, and all others get a new connection. The exact sizes of the bodies do not matter.
func requestsOfEachKind() []request {
	return []request{
		{name: "GET", method: "GET"},
		{name: "GET over HTTP/2", method: "GET", isHTTP2: true},
		{name: "GET with a body", method: "GET", body: strings.Repeat("g", 200_000)},
		{name: "small POST", method: "POST", body: strings.Repeat("s", 9_999)},
		{name: "small POST over HTTP/2", method: "POST", body: strings.Repeat("s", 9_999), isHTTP2: true},
		{name: "large POST", method: "POST", body: strings.Repeat("l", 200_000)},
		{name: "chunked POST", method: "POST", body: strings.Repeat("c", 200_000), isChunked: true},
		{
			name:      "streamed POST over HTTP/2",
			method:    "POST",
			body:      strings.Repeat("c", 200_000),
			isChunked: true,
			isHTTP2:   true,
		},
		{name: "gRPC", method: "POST", body: "\x00\x00\x00\x00\x01g", contentType: "application/grpc", isHTTP2: true},
	}
}

// send sends the request from a loopback address, on a new connection. headers alternate between names and values.
func (r request) send(t *testing.T, from, url string, headers ...string) (resp *http.Response, body string) {
	t.Helper()

	var content io.Reader = strings.NewReader(r.body)
	if r.isChunked {
		content = io.NopCloser(content) // hides the length
	}
	req := testutil.Must(http.NewRequestWithContext(t.Context(), r.method, url, content))
	if r.contentType != "" {
		req.Header.Set("Content-Type", r.contentType)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header[headers[i]] = []string{headers[i+1]}
	}

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	transport := &http.Transport{DialContext: dialer.DialContext, Protocols: new(http.Protocols)}
	transport.Protocols.SetHTTP1(!r.isHTTP2)
	transport.Protocols.SetUnencryptedHTTP2(r.isHTTP2)
	defer transport.CloseIdleConnections()

	resp, err := transport.RoundTrip(req)
	if err != nil {
		t.Errorf("%s: %v", r.name, err)
		return &http.Response{}, ""
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Errorf("%s: %v", r.name, err)
	}
	return resp, string(text)
}
