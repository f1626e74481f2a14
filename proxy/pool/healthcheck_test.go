package pool

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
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
	m := NewManager(Options{})
	defer m.Close()
	addr := netip.MustParseAddrPort(server.Listener.Addr().String())
	u := m.Upstream("", Config{Address: Address{HTTP2: true, Host: addr.Addr().String(), Port: addr.Port()}})

	type testCase struct {
		path        string
		timeoutMS   int
		wantHealthy bool
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.path), func(t *testing.T) {
			t.Helper()
			check := healthCheck{
				HealthCheckConfig: HealthCheckConfig{Path: tc.path, TimeoutMS: tc.timeoutMS, Host: addr.String()},
				connector:         u.connector,
			}
			if err := u.check(t.Context(), (*u.Backends())[0], check); (err == nil) != tc.wantHealthy {
				t.Errorf("%s: got %v, want healthy: %t", tc.path, err, tc.wantHealthy)
			}
		})
	}

	f(testCase{path: "/up", timeoutMS: 60_000, wantHealthy: true})
	f(testCase{path: "/down", timeoutMS: 60_000, wantHealthy: false})
	f(testCase{path: "/silent", timeoutMS: 100, wantHealthy: false})
	f(testCase{path: grpc.HealthPath, timeoutMS: 60_000, wantHealthy: true})
	serving[6] = 2 // NOT_SERVING
	f(testCase{path: grpc.HealthPath, timeoutMS: 60_000, wantHealthy: false})
}

// A check reads a small response like any other request does, so an incomplete message fails it.
func TestIncompleteResponseFailsHealthCheck(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", "3")
		_, _ = w.Write([]byte(r.URL.Path))
	}))
	defer server.Close()
	m := NewManager(Options{})
	defer m.Close()
	addr := netip.MustParseAddrPort(server.Listener.Addr().String())
	u := m.Upstream("", Config{Address: Address{Host: addr.Addr().String(), Port: addr.Port()}})
	for path, want := range map[string]bool{"/ok": true, "/": false} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			check := healthCheck{HealthCheckConfig{Path: path, TimeoutMS: 60_000, Host: addr.String()}, u.connector}
			if err := u.check(t.Context(), (*u.Backends())[0], check); (err == nil) != want {
				t.Errorf("%s: got %v, want healthy: %t", path, err, want)
			}
		})
	}
}

// rawCheck describes a health check, and the response that it gets.
type rawCheck struct {
	isHTTP2   bool
	timeoutMS int
	response  string
}

// checkRawServer checks a server that sends the response, and then nothing. It returns the result of the check, and the
// error with which the server sees the connection end: nil after a FIN.
func checkRawServer(t *testing.T, c rawCheck) (checkErr, connErr error) {
	t.Helper()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	ended := make(chan error, 1)
	go func() {
		conn, err := listener.AcceptTCP()
		if err != nil {
			ended <- err
			return
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
		if c.response != "" {
			_, _ = conn.Read(make([]byte, 4096))
			_, _ = io.WriteString(conn, c.response)
			_ = conn.CloseWrite()
		}
		_, err = io.Copy(io.Discard, conn)
		ended <- err
	}()
	m := NewManager(Options{})
	defer m.Close()
	addr := netip.MustParseAddrPort(listener.Addr().String())
	u := m.Upstream("", Config{Address: Address{HTTP2: c.isHTTP2, Host: addr.Addr().String(), Port: addr.Port()}})
	check := healthCheck{
		HealthCheckConfig: HealthCheckConfig{Path: "/", TimeoutMS: c.timeoutMS, Host: addr.String()},
		connector:         u.connector,
	}
	checkErr = u.check(t.Context(), (*u.Backends())[0], check)
	_ = listener.SetDeadline(time.Now().Add(time.Second)) // a check that timed out may not have connected
	return checkErr, <-ended
}

func TestHTTP2HealthCheckClosesItsConnectionAtItsTimeout(t *testing.T) {
	t.Parallel()
	checkErr, connErr := checkRawServer(t, rawCheck{isHTTP2: true, timeoutMS: 100})
	opErr, ok := errors.AsType[*net.OpError](connErr)
	if checkErr == nil || (ok && opErr.Op != "accept" && opErr.Timeout()) {
		t.Errorf("the check returned %v, and the server saw %v", checkErr, connErr)
	}
}

func TestHealthCheckReadsAStreamedBody(t *testing.T) {
	t.Parallel()
	checkErr, connErr := checkRawServer(t, rawCheck{timeoutMS: 60_000, response: "HTTP/1.0 200 OK\r\n\r\nok"})
	if checkErr != nil || connErr != nil {
		t.Errorf("the check returned %v, and the server saw %v, want success and a FIN", checkErr, connErr)
	}

	const chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
	if err, _ := checkRawServer(t, rawCheck{timeoutMS: 60_000, response: chunked + "2\r\nok\r\n"}); err == nil {
		t.Error("a body without its last chunk passes the check")
	}

	large := chunked + "fffff\r\n" + strings.Repeat("a", 100_000)
	if err, _ := checkRawServer(t, rawCheck{timeoutMS: 60_000, response: large}); err != nil {
		t.Errorf("got %v, want that only the beginning of a large body is read", err)
	}
}

func TestHealthCheckNamesItsTimeout(t *testing.T) {
	t.Parallel()
	for _, isHTTP2 := range []bool{false, true} {
		t.Run(fmt.Sprint("HTTP2 ", isHTTP2), func(t *testing.T) {
			err, _ := checkRawServer(t, rawCheck{isHTTP2: isHTTP2, timeoutMS: 50})
			if err == nil || !strings.HasSuffix(err.Error(), "timed out, health_check.timeout_ms is 50") {
				t.Errorf("HTTP/2 %t: got %v", isHTTP2, err)
			}
		})
	}
}

// The server closes the connection after a GOAWAY. It responds one round trip after the request.
func TestHTTP2HealthCheckSendsGoAwayAfterTheResponse(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		_, _ = io.ReadFull(conn, make([]byte, len(http2.ClientPreface)))
		f := http2.NewFramer(conn, conn)
		_ = f.WriteSettings()
		for frame, err := f.ReadFrame(); err == nil; frame, err = f.ReadFrame() {
			switch frame.(type) {
			case *http2.HeadersFrame:
				_ = f.WritePing(false, [8]byte{})
			case *http2.PingFrame:
				const status200 = 0x88 // in the static table of HPACK
				_ = f.WriteHeaders(http2.HeadersFrameParam{
					StreamID:      1,
					BlockFragment: []byte{status200},
					EndStream:     true,
					EndHeaders:    true,
				})
			case *http2.GoAwayFrame:
				return
			}
		}
	}()
	m := NewManager(Options{})
	defer m.Close()
	addr := netip.MustParseAddrPort(listener.Addr().String())
	u := m.Upstream("", Config{Address: Address{HTTP2: true, Host: addr.Addr().String(), Port: addr.Port()}})
	check := healthCheck{HealthCheckConfig{Path: "/", TimeoutMS: 60_000, Host: addr.String()}, u.connector}
	if err := u.check(t.Context(), (*u.Backends())[0], check); err != nil {
		t.Fatal(err)
	}
	<-ended
}

func TestHealthWithoutChecks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := NewManager(Options{Resolve: func(context.Context, string) ([]netip.Addr, error) { return nil, io.EOF }})
		defer m.Close()
		expect := func(health Health, lastError string) {
			t.Helper()
			if got := m.Statuses(); len(got) != 1 || got[0].Health != health || got[0].LastError != lastError {
				t.Errorf("got %+v, want %s and the error %q", got, health, lastError)
			}
		}
		config := Config{Address: Address{Host: "10.0.0.1", Port: 80}, Breaker: new(breaker.DefaultConfig())}
		b := (*m.Upstream("", config).Backends())[0]
		expect(Unknown, "")
		b.Done(Ticket{}, &transport.Result{Outcome: transport.DialFailed, Err: errors.New("refused")}, 0, FailureContext{})
		expect(Unreachable, "refused")
		b.Done(Ticket{}, &transport.Result{Outcome: transport.Answered, Status: 200}, 0, FailureContext{})
		expect(Healthy, "refused")
		time.Sleep(2 * time.Minute)
		expect(Unknown, "refused")

		m.Retain(nil)
		_ = m.Upstream("", Config{Address: Address{Host: "typo", Port: 80}}).WaitResolved(t.Context())
		expect(Unresolved, "EOF")
	})
}
