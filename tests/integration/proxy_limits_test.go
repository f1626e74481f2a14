package integration

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The gateway does not count the connections of a trusted proxy, so the proxies in deploy/ must limit each client.
func TestHAProxyLimitsUnfinishedRequestsPerClient(t *testing.T) {
	t.Parallel()
	testutil.RequireLinux(t, "several loopback addresses")
	harness.Require(t, "limits per client in HAProxy", "haproxy")

	// A stand-in for the gateway, which waits for the whole body.
	var arrived atomic.Int32
	gateway := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		arrived.Add(1)
		_, _ = io.Copy(io.Discard, r.Body)
	}))
	t.Cleanup(gateway.Close)
	addr := startHAProxyWithLimitOfTwo(t, gateway.Listener.Addr().String())

	// The attacker begins two uploads, and never finishes them.
	attacker := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	for range 2 {
		conn, err := attacker.DialContext(t.Context(), "tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		_, _ = io.WriteString(conn, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 90000\r\n\r\nx")
	}
	testutil.Eventually(t, "both requests reach the gateway", func() bool { return arrived.Load() == 2 })

	// That is the limit, so a third request from the same address is refused. Other addresses are still served.
	client := http.Client{
		Timeout:   testutil.Timeout,
		Transport: &http.Transport{DialContext: attacker.DialContext, DisableKeepAlives: true},
	}
	resp, err := client.Get("http://" + addr)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusTooManyRequests {
		t.Errorf("the attacker's third request got status %d, want 429", resp.StatusCode)
	}

	harness.Request(t, "GET", "http://"+addr, "").CheckStatus(t, "another client", http.StatusOK)
}

// startHAProxyWithLimitOfTwo runs deploy/machines/haproxy.cfg in front of one gateway, without TLS and with a limit of
// 2 instead of 1024 for each client. It returns the address of the proxy.
func startHAProxyWithLimitOfTwo(t *testing.T, gateway string) string {
	t.Helper()
	addr := testutil.Loopback(testutil.Ports(t, 1)[0])

	config, _, _ := strings.Cut(readFile(t, "../../deploy/machines/haproxy.cfg"), "server gateway-1")
	config = strings.NewReplacer(
		"user haproxy", "nbthread 1",
		"group haproxy", "maxconn 100",
		"bind :80", "bind "+addr,
		"bind :443", "#",
		"http-request redirect", "#",
		"sc1_conn_cur gt 1024", "sc1_conn_cur gt 2",
	).Replace(config)

	startProxy(t, addr, config+"server gateway "+gateway+" no-check\n", "haproxy", "-db", "-f", "config")
	return addr
}
