package pool

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

// Health checks use the protocol of the upstream. gRPC servers have a standard service for them.
func TestHTTP2HealthCheck(t *testing.T) {
	t.Parallel()
	serving := []byte{0, 0, 0, 0, 2, 8, 1}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/down":
			w.WriteHeader(http.StatusServiceUnavailable)
		case "/silent":
			<-r.Context().Done()
		case grpc.HealthPath:
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set("Trailer", "Grpc-Status")
			_, _ = w.Write(serving)
			w.Header().Set("Grpc-Status", "0")
		}
	}))
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	defer server.Close()
	m := NewManager(Options{DialTimeout: time.Minute})
	defer m.Close()
	addr := netip.MustParseAddrPort(server.Listener.Addr().String())
	u := m.Upstream("", Config{Address: Address{HTTP2: true, Host: addr.Addr().String(), Port: addr.Port()}})
	f := func(path string, timeout int, want bool) {
		t.Helper()
		check := healthCheck{HealthCheckConfig{Path: path, TimeoutMS: timeout}, addr.String(), u.connector}
		if err := u.check(t.Context(), (*u.Backends())[0], check); (err == nil) != want {
			t.Errorf("%s: got %v, want healthy: %t", path, err, want)
		}
	}
	f("/up", 60_000, true)
	f("/down", 60_000, false)
	f("/silent", 100, false)
	f(grpc.HealthPath, 60_000, true)
	serving[6] = 2 // NOT_SERVING
	f(grpc.HealthPath, 60_000, false)
}

// A check reads a small response like any other request does, so an incomplete message fails it.
func TestIncompleteResponseFailsHealthCheck(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", "3")
		_, _ = w.Write([]byte(r.URL.Path))
	}))
	defer server.Close()
	m := NewManager(Options{DialTimeout: time.Minute})
	defer m.Close()
	addr := netip.MustParseAddrPort(server.Listener.Addr().String())
	u := m.Upstream("", Config{Address: Address{Host: addr.Addr().String(), Port: addr.Port()}})
	for path, want := range map[string]bool{"/ok": true, "/": false} {
		check := healthCheck{HealthCheckConfig{Path: path, TimeoutMS: 60_000}, addr.String(), u.connector}
		if err := u.check(t.Context(), (*u.Backends())[0], check); (err == nil) != want {
			t.Errorf("%s: got %v, want healthy: %t", path, err, want)
		}
	}
}
