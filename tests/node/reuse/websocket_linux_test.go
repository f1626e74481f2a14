package reuse

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Node.js exits if such a socket is reset, and the application has no listener for its errors.
func TestUpstreamOfAWebSocketReadsANormalEnd(t *testing.T) {
	t.Parallel()
	for name, answer := range map[string]string{
		"abandoned":              "",
		"refused":                response(401, "no"),
		"refused with a surplus": response(401, "no") + strings.Repeat("x", 20_000),
		"broken off":             "HTTP/1.1 101 Switching Protocols\r\n" + upgrade + "\r\n",
	} {
		t.Run(testutil.CaseName(name), func(t *testing.T) {
			t.Parallel()
			accepted := make(chan net.Conn, 1)
			ended := make(chan error, 1)
			n := startNode(t, "http://"+listen(t, func(conn net.Conn) {
				_, _ = http.ReadRequest(bufio.NewReader(conn))
				fmt.Fprint(conn, answer)
				accepted <- conn
				_, err := io.Copy(io.Discard, conn)
				ended <- err
			}))

			client, reader := nodetest.Dial(t, n, get("/chat", upgrade))
			upstream := testutil.Receive(t, "the upstream has the handshake", accepted)
			if answer != "" {
				testutil.Must(http.ReadResponse(reader, nil))
			}
			_ = client.(*net.TCPConn).SetLinger(0)
			_ = client.Close()

			if err := testutil.Receive(t, "the upstream's connection ends", ended); err != nil {
				t.Errorf("the upstream got %v, want a normal end", err)
			}

			// TIME_WAIT would last a minute. With a surplus, it is a matter of who closes first.
			if name != "refused with a surplus" {
				testutil.Eventually(t, "the gateway's local port is free", func() bool { return !hasPeerSocket(upstream) })
			}
		})
	}
}

// hasPeerSocket reports whether the kernel still has the other end of a loopback connection, in any state.
func hasPeerSocket(conn net.Conn) bool {
	ports := fmt.Sprintf(":%04X 0100007F:%04X ", conn.RemoteAddr().(*net.TCPAddr).Port, conn.LocalAddr().(*net.TCPAddr).Port)
	return strings.Contains(string(testutil.Must(os.ReadFile("/proc/net/tcp"))), ports)
}
