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
		Routes:    []string{`path: "/*", upstream: "h2c://` + upstream.Addr + `", preserve_host: true`},
	}.YAML())
}

// A test in internal/header compares the names in the include file with the gateway's table.
func TestNginxRemovesForgedHeaders(t *testing.T) {
	t.Parallel()
	n := newNginx(t, local)
	n.startGateway(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = fmt.Fprint(w, r.Header)
	})
	n.start("", patient()...)

	names := []string{"X-Forwarded-Host", "X-Forwarded-Proto"}
	file := string(testutil.Must(os.ReadFile(harness.Path("deploy/nginx/remove-headers.inc"))))
	for _, match := range regexp.MustCompile(`(?m)^proxy_set_header ([\w-]+-\w+) `).FindAllStringSubmatch(file, -1) {
		names = append(names, match[1])
	}

	for _, separator := range []string{"-", "_", "."} {
		headers := []string{"X-Kept", "harmless"}
		for _, name := range names {
			headers = append(headers, strings.ReplaceAll(name, "-", separator), "forged")
		}

		for _, r := range kinds() {
			_, received := r.send(t, stranger, "http://"+n.addr, headers...)
			if !strings.Contains(received, "harmless") || strings.Contains(received, "forged") {
				t.Errorf("%s: the upstream receives %s", r.name, received)
			}
		}
	}
}

func TestOnlyTrustedProxiesNameTheClientAndTheScheme(t *testing.T) {
	t.Parallel()
	n := newNginx(t, local)
	n.startGateway(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = fmt.Fprint(w, r.Header["X-Real-Ip"], r.Header["X-Forwarded-Proto"], r.Header["X-Forwarded-Port"])
	})
	n.start(proxy+", 2001:db8::/32,198.51.100.0/24", patient()...)

	f := func(from, forwardedFor, proto, want string) {
		t.Helper()
		for _, r := range kinds() {
			for _, addr := range []string{n.addr, n.grpcAddr} {
				_, got := r.send(t, from, "http://"+addr, "X-Forwarded-For", forwardedFor, "X-Forwarded-Proto", proto)
				if !strings.HasPrefix(got, want) {
					t.Errorf("%s from %s for %q: the upstream sees %s, want %s", r.name, from, forwardedFor, got, want)
				}
			}
		}
	}
	f(proxy, "203.0.113.7", "https", "[203.0.113.7] [https]")
	f(proxy, "203.0.113.7", "http", "[203.0.113.7] [http]")
	f(proxy, "10.0.0.1, 203.0.113.7", "https", "[203.0.113.7] [https]")                  // the client forges an entry
	f(proxy, "203.0.113.7, 2001:db8::1, 198.51.100.4", "https", "[203.0.113.7] [https]") // a CDN before the proxy
	f(stranger, "203.0.113.7", "https", "["+stranger+"] [http]")
	f(stranger, proxy, "https", "["+stranger+"] [http]")
}

// The gateway does not count the connections of a trusted proxy, so nginx must limit each client.
func TestNginxLimitsUnfinishedRequestsPerClient(t *testing.T) {
	t.Parallel()
	n := newNginx(t, local)
	var arrived atomic.Int32
	n.serve(local, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		arrived.Add(1)
		_, _ = io.Copy(io.Discard, r.Body)
	}))
	n.start(proxy, append(patient(), "limit_conn clients 1024;", "limit_conn clients 2;", "total 12288;", "total 4;")...)

	beginUpload := func(from, client string) {
		t.Helper()
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
		conn := testutil.Must(dialer.DialContext(t.Context(), "tcp", n.addr))
		t.Cleanup(func() { _ = conn.Close() })

		before := arrived.Load()
		_, _ = fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: %s\r\nContent-Length: 90000\r\n\r\nx", client)
		testutil.Eventually(t, "the request reaches the gateway", func() bool { return arrived.Load() > before })
	}
	f := func(client string, want int) {
		t.Helper()
		for _, r := range []request{{method: "GET"}, {method: "POST", body: "x", isChunked: true}} {
			if resp, _ := r.send(t, proxy, "http://"+n.addr, "X-Forwarded-For", client); resp.StatusCode != want {
				t.Errorf("%s of %s: got status %d, want %d", r.method, client, resp.StatusCode, want)
			}
		}
	}

	beginUpload(stranger, "203.0.113.9")
	beginUpload(proxy, stranger)
	f(stranger, http.StatusTooManyRequests)
	f("203.0.113.7", http.StatusOK)

	// Many addresses together reach the limit for all.
	beginUpload(proxy, "203.0.113.1")
	beginUpload(proxy, "203.0.113.2")
	f("203.0.113.7", http.StatusTooManyRequests)
}

// An HTTP/2 client without a window leaves nginx's own responses unread. They must not keep its requests in memory.
func TestNginxKeepsNoRefusedStreams(t *testing.T) {
	t.Parallel()
	f := func(name, method, path string, changes ...string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNginx(t, local)
			n.serve(local, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
			n.start("", append(patient(), changes...)...)

			conn := testutil.Must(net.Dial("tcp", n.addr))
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
			_, _ = io.WriteString(conn, http2.ClientPreface)
			framer := http2.NewFramer(conn, conn)
			_ = framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0})

			var block bytes.Buffer
			encoder := hpack.NewEncoder(&block)
			for _, id := range []uint32{1, 3} {
				block.Reset()
				for name, value := range map[string]string{":method": method, ":scheme": "http", ":authority": "a", ":path": path} {
					_ = encoder.WriteField(hpack.HeaderField{Name: name, Value: value})
				}
				_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: true})
			}

			for {
				frame, err := framer.ReadFrame()
				if err != nil || frame.Header().Type == http2.FrameHeaders {
					t.Fatalf("got %v and %v, want a reset of the second stream", frame, err)
				}
				if frame.Header().Type == http2.FrameRSTStream && frame.Header().StreamID == 3 {
					return
				}
			}
		})
	}

	f("too many in the pool", "GET", "/", "limit_conn clients 1024;", "limit_conn clients 1;")
	f("too many outside the pool", "POST", "/", "limit_conn clients 1024;", "limit_conn clients 1;")
	f("too many, with an operator's error page", "GET", "/",
		append(withEdit(ordinaryEdit), "limit_conn clients 1024;", "limit_conn clients 1;")...)
	f("redirects", "GET", "/", withRedirects()...)
	f("a method that nginx refuses", "TRACE", "/")
	f("a path that nginx refuses", "GET", "/..")
}

// HAProxy's `option httpchk GET /ready` sends this request, without a Host.
func TestNginxAnswersTheHealthCheckOfHAProxy(t *testing.T) {
	t.Parallel()
	n := newNginx(t, local)
	n.startGateway(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.Host) })
	n.start("", patient()...)

	if resp := harness.RequestRaw(t, n.addr, "GET /ready HTTP/1.0\r\n\r\n"); resp.Status != http.StatusOK {
		t.Errorf("got status %d, want 200: %s", resp.Status, resp.Body)
	}

	// An upstream repeats the host in its redirects, so that must not be an internal address.
	if resp := harness.RequestRaw(t, n.addr, "GET /login HTTP/1.0\r\n\r\n"); resp.Body != "localhost" {
		t.Errorf("the upstream sees the host %q, want localhost", resp.Body)
	}
}

// After an ordinary close, the kernel would keep the unsent data, and limit_conn would no longer count it.
func TestNginxResetsAStalledDownload(t *testing.T) {
	t.Parallel()
	n := newNginx(t, local)
	ended := make(chan struct{})
	n.serve(local, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.Copy(w, rand.Reader) // until nginx gives up
		close(ended)
	}))
	n.start("", append(patient(), "send_timeout 60s;", "send_timeout 1s;")...)

	conn := testutil.Must(net.Dial("tcp", n.addr))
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
	n := newNginx(t, local)
	n.serve(local, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	n.start("", append(patient(), withRedirects()...)...)

	f := func(target string, want int) {
		t.Helper()
		if resp, _ := (request{method: "GET"}).send(t, stranger, "http://"+n.addr+target); resp.StatusCode != want {
			t.Errorf("%s: got status %d, want %d", target, resp.StatusCode, want)
		}
	}
	f("/health", http.StatusOK)
	f("/ready?from=balancer", http.StatusOK)
	f("/health/records", http.StatusPermanentRedirect)
	f("/api/..%2Fhealth", http.StatusPermanentRedirect) // nginx normalizes this to /health
	f("/.well-known/acme-challenge/unknown_token-1", http.StatusNotFound)
	f("/.well-known/acme-challenge/../../api", http.StatusPermanentRedirect)
}

// Over HTTP/1.1, nginx stops an upload when the response begins, so a bidirectional stream needs HTTP/2.
func TestNginxSendsStreamsOverHTTP2(t *testing.T) {
	t.Parallel()
	n := newNginx(t, local)
	n.serve(local, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = io.WriteString(w, r.Proto)
	}))
	n.start("", patient()...)

	f := func(contentType, want string) {
		t.Helper()
		r := request{method: "POST", body: "message", contentType: contentType, isChunked: true, isHTTP2: true}
		if _, got := r.send(t, stranger, "http://"+n.addr); got != want {
			t.Errorf("%s: the gateway is called over %q, want %s", contentType, got, want)
		}
	}
	f("application/grpc", "HTTP/2.0")
	f("application/grpc+proto", "HTTP/2.0")
	f("application/connect+json", "HTTP/2.0")
	f("application/grpc-web", "HTTP/1.1")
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
	f("TRUSTED_PROXIES", "0.0.0.0/0")
	f("TRUSTED_PROXIES", "proxy.example.com")
	f("HTTPS_PORT", "on")
}

// The same requests go to a gateway directly and through nginx. docs/operate/compose.md lists what may differ.
func TestNginxPassesWhatAGatewayPasses(t *testing.T) {
	t.Parallel()
	n := newNginx(t, local)
	gateway := n.startGateway(func(w http.ResponseWriter, r *http.Request) {
		size, _ := io.Copy(io.Discard, r.Body)
		for name, values := range r.URL.Query() {
			w.Header()[name] = values
		}
		for i := range 15 { // a login, with the largest cookies that a browser stores
			w.Header().Add("Set-Cookie", fmt.Sprintf("part%d=%s", i, strings.Repeat("x", 4000)))
		}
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
	n.start("", patient()...)

	f := func(target string, headers ...string) {
		t.Helper()
		for _, r := range kinds() {
			result := func(addr string) string {
				resp, body := r.send(t, stranger, "http://"+addr+target, append(headers, "X-Request-Id", "same")...)
				cookies := len(strings.Join(resp.Header.Values("Set-Cookie"), ""))
				for _, name := range []string{"Set-Cookie", "Connection", "Trailer"} {
					resp.Header.Del(name)
				}
				return fmt.Sprintln(resp.StatusCode, resp.Header, cookies, body, resp.Trailer)
			}

			if direct, balanced := result(gateway.Addr), result(n.addr); direct != balanced {
				t.Errorf("%s %s: a gateway gives\n%.900s\nand nginx\n%.900s", r.name, target, direct, balanced)
			}
		}
	}
	f("/", "api_key", "secret", "Te", "trailers")
	f("/", "Cookie", "a="+strings.Repeat("x", 15_000))
	f("/", "Range", "bytes=0-1", "If-None-Match", `"1"`, "If-Modified-Since", "Mon, 02 Jan 2006 15:04:05 GMT")
	f("/a%2Fb//c;d/%C3%A4?e=%26&e=+")
	f("/?Location=http://pool/a&Refresh=1%3B+url=http://pool/a")
	f("/?X-Accel-Buffering=no&X-Accel-Redirect=/other&X-Accel-Limit-Rate=1&X-Accel-Expires=1&X-Accel-Charset=koi8-r")
	f("/nginx-health")
}
