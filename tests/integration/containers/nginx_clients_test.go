//go:build containers

package containers

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	proxy    = "127.0.1.1" // in front of nginx
	stranger = "127.0.2.1"
)

// startGateway starts a real gateway behind nginx, whose only route leads to handler over HTTP/2.
func (n *nginx) startGateway(handler http.HandlerFunc) *harness.Node {
	n.t.Helper()
	upstream := harness.StartUpstream(n.t)
	upstream.Handle(handler)

	return harness.Start(n.t, harness.Config{
		Port:      testutil.Must(strconv.Atoi(n.port)),
		AdminPort: testutil.Ports(n.t, 1)[0],
		Server:    `drain_delay_ms: 0, trusted_proxies: ["` + local + `"]`,
		Upstream:  "h2c://" + upstream.Addr,
		Sections:  `routes: [{path: "/*", upstream: "${UPSTREAM}", preserve_host: true}]`,
	}.YAML())
}

// No header that nginx sets or removes reaches the upstream with the value of a client. X-Kept shows that other headers
// do. A test in internal/header compares the names in the include file with the gateway's table.
func TestNginxRemovesForgedHeaders(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.startGateway(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = fmt.Fprint(w, r.Header)
	})
	balancer.start(withLongTimeouts()...)

	// These are the headers that nginx sets or removes.
	names := []string{"X-Forwarded-Host", "X-Forwarded-Proto"}
	file := string(testutil.Must(os.ReadFile(harness.Path("deploy/nginx/remove-headers.inc"))))
	for _, match := range regexp.MustCompile(`(?m)^proxy_set_header ([\w-]+-\w+) `).FindAllStringSubmatch(file, -1) {
		names = append(names, match[1])
	}

	// Some applications read X_Real_IP and X.Real.IP as X-Real-IP.
	for _, separator := range []string{"-", "_", "."} {
		headers := []string{"X-Kept", "harmless"}
		for _, name := range names {
			headers = append(headers, strings.ReplaceAll(name, "-", separator), "forged")
		}

		for _, r := range requestsOfEachKind() {
			_, received := r.send(t, stranger, balancer.url, headers...)
			if !strings.Contains(received, "harmless") || strings.Contains(received, "forged") {
				t.Errorf("%s: the upstream receives %s", r.name, received)
			}
		}
	}
}

func TestOnlyTrustedProxiesNameTheClientAndTheScheme(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.startGateway(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = fmt.Fprint(w, r.Header["X-Real-Ip"], r.Header["X-Forwarded-Proto"], r.Header["X-Forwarded-Port"])
	})
	balancer.trustedProxies = proxy + ", 2001:db8::/32,198.51.100.0/24"
	balancer.start(withLongTimeouts()...)

	tests := []struct {
		name           string
		from           string // the address that connects to nginx
		forwardedFor   string
		forwardedProto string

		wantClient string
		wantScheme string
	}{
		{
			name:           "a proxy names the client and HTTPS",
			from:           proxy,
			forwardedFor:   "203.0.113.7",
			forwardedProto: "https",
			wantClient:     "203.0.113.7",
			wantScheme:     "https",
		},
		{
			name:           "a proxy names the client and HTTP",
			from:           proxy,
			forwardedFor:   "203.0.113.7",
			forwardedProto: "http",
			wantClient:     "203.0.113.7",
			wantScheme:     "http",
		},
		{
			name:           "the proxy's client forges an entry",
			from:           proxy,
			forwardedFor:   "10.0.0.1, 203.0.113.7",
			forwardedProto: "https",
			wantClient:     "203.0.113.7",
			wantScheme:     "https",
		},
		{
			name:           "a trusted CDN is before the proxy",
			from:           proxy,
			forwardedFor:   "203.0.113.7, 2001:db8::1, 198.51.100.4",
			forwardedProto: "https",
			wantClient:     "203.0.113.7",
			wantScheme:     "https",
		},
		{
			name:           "a stranger names a client",
			from:           stranger,
			forwardedFor:   "203.0.113.7",
			forwardedProto: "https",
			wantClient:     stranger,
			wantScheme:     "http",
		},
		{
			name:           "a stranger names the proxy",
			from:           stranger,
			forwardedFor:   proxy,
			forwardedProto: "https",
			wantClient:     stranger,
			wantScheme:     "http",
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			headers := []string{"X-Forwarded-For", test.forwardedFor, "X-Forwarded-Proto", test.forwardedProto}
			// The upstream also prints the port, which is not compared.
			want := fmt.Sprintf("[%s] [%s]", test.wantClient, test.wantScheme)

			for _, r := range requestsOfEachKind() {
				for _, addr := range []string{balancer.addr, balancer.grpcAddr} {
					if _, got := r.send(t, test.from, "http://"+addr, headers...); !strings.HasPrefix(got, want) {
						t.Errorf("%s to %s: the upstream sees %s, want %s", r.name, addr, got, want)
					}
				}
			}
		})
	}
}

// The gateway does not count the connections of a trusted proxy, so nginx must limit each client.
func TestNginxLimitsUnfinishedRequestsPerClient(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	var arrived atomic.Int32
	balancer.serve(local, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		arrived.Add(1)
		_, _ = io.Copy(io.Discard, r.Body)
	}))
	balancer.trustedProxies = proxy
	balancer.start(append(withLongTimeouts(),
		"limit_conn clients 1024;", "limit_conn clients 2;",
		"total 12288;", "total 4;")...)

	beginUpload := func(from, client string) {
		t.Helper()
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
		conn := testutil.Must(dialer.DialContext(t.Context(), "tcp", balancer.addr))
		t.Cleanup(func() { _ = conn.Close() })

		before := arrived.Load()
		const unfinished = "POST / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: %s\r\nContent-Length: 90000\r\n\r\nx"
		_, _ = fmt.Fprintf(conn, unfinished, client)
		testutil.Eventually(t, "the request reaches the gateway", func() bool { return arrived.Load() > before })
	}
	// One request of each way through nginx: the GET uses the pool of connections, and the POST does not.
	expectStatus := func(client string, want int) {
		t.Helper()
		for _, r := range []request{{method: "GET"}, {method: "POST", body: "x", isChunked: true}} {
			if resp, _ := r.send(t, proxy, balancer.url, "X-Forwarded-For", client); resp.StatusCode != want {
				t.Errorf("%s of %s: got status %d, want %d", r.method, client, resp.StatusCode, want)
			}
		}
	}

	// The stranger's own header is ignored, so both uploads count for the stranger, and reach the limit of 2.
	beginUpload(stranger, "203.0.113.9")
	beginUpload(proxy, stranger)
	expectStatus(stranger, http.StatusTooManyRequests)
	expectStatus("203.0.113.7", http.StatusOK) // another client is still served

	// Many addresses together reach the limit of 4 for all.
	beginUpload(proxy, "203.0.113.1")
	beginUpload(proxy, "203.0.113.2")
	expectStatus("203.0.113.7", http.StatusTooManyRequests)
}

// An HTTP/2 client without a window leaves nginx's own responses unread. They must not keep its requests in memory.
func TestNginxKeepsNoRefusedStreams(t *testing.T) {
	t.Parallel()
	oneRequestPerClient := []string{"limit_conn clients 1024;", "limit_conn clients 1;"}
	tests := []struct {
		name    string
		method  string
		path    string
		changes []string // to nginx's files
	}{
		// The first request hangs, so the second is one too many. A GET uses the pool of connections, a POST does not.
		{name: "too many in the pool", method: "GET", path: "/", changes: oneRequestPerClient},
		{name: "too many outside the pool", method: "POST", path: "/", changes: oneRequestPerClient},
		{
			name:    "too many, with an operator's error page",
			method:  "GET",
			path:    "/",
			changes: slices.Concat(withEdit(ordinaryEdit), oneRequestPerClient),
		},
		{name: "redirects", method: "GET", path: "/", changes: withRedirects()},
		{name: "a method that nginx refuses", method: "TRACE", path: "/"},
		{name: "a path that nginx refuses", method: "GET", path: "/.."},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			balancer := newNginx(t, local)
			hang := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
			balancer.serve(local, http.HandlerFunc(hang))
			balancer.start(append(withLongTimeouts(), test.changes...)...)

			// nginx itself refuses or redirects at least the second request. It must reset that stream, and send no
			// response.
			const firstStream, secondStream = 1, 3 // the streams of a client have odd IDs
			framer := dialHTTP2WithoutWindow(t, balancer.addr)
			writeRequest(framer, firstStream, test.method, test.path)
			writeRequest(framer, secondStream, test.method, test.path)

			for {
				frame, err := framer.ReadFrame()
				if err != nil || frame.Header().Type == http2.FrameHeaders {
					t.Fatalf("got %v and %v, want a reset of the second stream", frame, err)
				}
				if frame.Header().Type == http2.FrameRSTStream && frame.Header().StreamID == secondStream {
					return
				}
			}
		})
	}
}

// dialHTTP2WithoutWindow opens a connection on which the server cannot send any response body.
func dialHTTP2WithoutWindow(t *testing.T, addr string) *http2.Framer {
	conn := testutil.Must(net.Dial("tcp", addr))
	t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))

	_, _ = io.WriteString(conn, http2.ClientPreface)
	framer := http2.NewFramer(conn, conn)
	_ = framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0})
	return framer
}

// writeRequest sends a request without a body. If that fails, so does the caller's next read.
func writeRequest(framer *http2.Framer, streamID uint32, method, path string) {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for name, value := range map[string]string{":method": method, ":scheme": "http", ":authority": "a", ":path": path} {
		_ = encoder.WriteField(hpack.HeaderField{Name: name, Value: value})
	}

	_ = framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      streamID,
		BlockFragment: block.Bytes(),
		EndHeaders:    true,
		EndStream:     true,
	})
}

// HAProxy's `option httpchk GET /ready` sends this request, without a Host.
func TestNginxAnswersTheHealthCheckOfHAProxy(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.startGateway(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.Host) })
	balancer.start(withLongTimeouts()...)

	if resp := harness.RequestRaw(t, balancer.addr, "GET /ready HTTP/1.0\r\n\r\n"); resp.Status != http.StatusOK {
		t.Errorf("got status %d, want 200: %s", resp.Status, resp.Body)
	}

	// An upstream repeats the host in its redirects, so that must not be an internal address. Without a Host, nginx
	// sends its server_name.
	if resp := harness.RequestRaw(t, balancer.addr, "GET /login HTTP/1.0\r\n\r\n"); resp.Body != "localhost" {
		t.Errorf("the upstream sees the host %q, want localhost", resp.Body)
	}
}

// After an ordinary close, the kernel would keep the unsent data, and limit_conn would no longer count it. The client
// reads nothing of an endless response, so nginx gives up after its send_timeout, which is a second here.
func TestNginxResetsAStalledDownload(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	ended := make(chan struct{})
	balancer.serve(local, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.Copy(w, rand.Reader) // until nginx gives up
		close(ended)
	}))
	balancer.start(append(withLongTimeouts(), "send_timeout 60s;", "send_timeout 1s;")...)

	conn := testutil.Must(net.Dial("tcp", balancer.addr))
	defer conn.Close()
	testutil.Must(io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
	testutil.Receive(t, "nginx gives up", ended)

	if _, err := io.Copy(io.Discard, conn); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the download ends with the error %v, want a reset", err)
	}
}

// withRedirects are the changes that let nginx redirect as with HTTPS_PORT, without a certificate.
func withRedirects() []string {
	return []string{`"$https_port $client_scheme`, `"443 $client_scheme`}
}

// A gateway gets the URL as the client has sent it, so only that URL may decide what passes without TLS.
func TestNginxRedirectsAllButHealthChecks(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.serve(local, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	balancer.start(append(withLongTimeouts(), withRedirects()...)...)

	f := func(target string, want int) {
		t.Helper()
		if resp, _ := (request{method: "GET"}).send(t, stranger, balancer.url+target); resp.StatusCode != want {
			t.Errorf("%s: got status %d, want %d", target, resp.StatusCode, want)
		}
	}

	f("/health", http.StatusOK)
	f("/ready?from=balancer", http.StatusOK)
	f("/health/records", http.StatusPermanentRedirect)
	f("/api/..%2Fhealth", http.StatusPermanentRedirect)                   // nginx normalizes this to /health
	f("/.well-known/acme-challenge/unknown_token-1", http.StatusNotFound) // not redirected: nginx looks for the file
	f("/.well-known/acme-challenge/../../api", http.StatusPermanentRedirect)
}

// Over HTTP/1.1, nginx stops an upload when the response begins, so a bidirectional stream needs HTTP/2.
func TestNginxSendsStreamsOverHTTP2(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.serve(local, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = io.WriteString(w, r.Proto)
	}))
	balancer.start(withLongTimeouts()...)

	f := func(contentType, want string) {
		t.Helper()
		r := request{method: "POST", body: "message", contentType: contentType, isChunked: true, isHTTP2: true}
		if _, got := r.send(t, stranger, balancer.url); got != want {
			t.Errorf("%s: the gateway is called over %q, want %s", contentType, got, want)
		}
	}

	f("application/grpc", "HTTP/2.0")
	f("application/grpc+proto", "HTTP/2.0")
	f("application/connect+json", "HTTP/2.0")
	f("application/grpc-web", "HTTP/1.1") // has no bidirectional streams
}

func TestNginxRefusesBadVariables(t *testing.T) {
	t.Parallel()
	f := func(variable, value string) {
		t.Helper()
		out, err := exec.Command("docker", "run", "--rm", "--network", "none", "--env", variable+"="+value,
			"--volume", harness.Path("deploy/nginx")+":/etc/nginx/conf.d:ro", harness.ComposeImage("nginx"),
			"timeout", "30", "sh", "/etc/nginx/conf.d/start.sh").CombinedOutput()
		if err == nil || !strings.Contains(string(out), variable) || !strings.Contains(string(out), value) {
			t.Errorf("%s=%s: got %v and %q, want an error that names both", variable, value, err, out)
		}
	}

	f("TRUSTED_PROXIES", "0.0.0.0/0")         // would trust everybody
	f("TRUSTED_PROXIES", "proxy.example.com") // not an address
	f("HTTPS_PORT", "on")                     // not a number
}

// The same requests go to a gateway directly and through nginx. docs/operate/compose.md lists what may differ.
func TestNginxPassesWhatAGatewayPasses(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	gateway := balancer.startGateway(func(w http.ResponseWriter, r *http.Request) {
		size, _ := io.Copy(io.Discard, r.Body)
		// The query names more response headers.
		for name, values := range r.URL.Query() {
			w.Header()[name] = values
		}
		for i := range 15 { // a login, with the largest cookies that a browser stores; nginx has 64 KiB for them
			w.Header().Add("Set-Cookie", fmt.Sprintf("part%d=%s", i, strings.Repeat("x", 4000)))
		}
		// nginx would replace Date and Server, and drop trailers, by default.
		w.Header().Set("Date", "Mon, 02 Jan 2006 15:04:05 GMT")
		w.Header().Set("Server", "shop")
		w.Header().Set("Trailer", "X-Checksum")

		// These name the port, or nginx. The length of a body depends on whether it has arrived at once.
		for _, name := range []string{"X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Port", "Content-Length"} {
			r.Header.Del(name)
		}
		_, _ = fmt.Fprintln(w, r.Method, r.RequestURI, size, r.Header)
		w.(http.Flusher).Flush() // HTTP/1.1 has trailers only without a Content-Length
		w.Header().Set("X-Checksum", "7")
	})
	balancer.start(withLongTimeouts()...)

	f := func(target string, headers ...string) {
		t.Helper()
		for _, r := range requestsOfEachKind() {
			// result describes the response. Its body describes the request that the upstream has received.
			result := func(addr string) string {
				resp, body := r.send(t, stranger, "http://"+addr+target, append(headers, "X-Request-Id", "same")...)
				// The cookies are compared by their length. Connection and Trailer describe only one hop.
				cookies := len(strings.Join(resp.Header.Values("Set-Cookie"), ""))
				for _, name := range []string{"Set-Cookie", "Connection", "Trailer"} {
					resp.Header.Del(name)
				}
				return fmt.Sprintln(resp.StatusCode, resp.Header, cookies, body, resp.Trailer)
			}

			if direct, balanced := result(gateway.Addr), result(balancer.addr); direct != balanced {
				t.Errorf("%s %s: a gateway gives\n%.900s\nand nginx\n%.900s", r.name, target, direct, balanced)
			}
		}
	}

	f("/", "api_key", "secret", "Te", "trailers")      // by default, nginx drops names with an underscore
	f("/", "Cookie", "a="+strings.Repeat("x", 15_000)) // nearly the 16 KiB that both accept
	f("/", "Range", "bytes=0-1", "If-None-Match", `"1"`, "If-Modified-Since", "Mon, 02 Jan 2006 15:04:05 GMT")
	f("/a%2Fb//c;d/%C3%A4?e=%26&e=+")                            // must not be normalized
	f("/?Location=http://pool/a&Refresh=1%3B+url=http://pool/a") // by default, nginx rewrites the name of its upstream
	// By default, nginx obeys and removes these response headers.
	f("/?X-Accel-Buffering=no&X-Accel-Redirect=/other&X-Accel-Limit-Rate=1&X-Accel-Expires=1&X-Accel-Charset=koi8-r")
	f("/nginx-health") // only the admin port answers this itself
}
