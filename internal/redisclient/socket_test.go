package redisclient

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A server that does not read stands in for a partition: the calls wait in the send buffer of the client.
func TestClosedConnectionDeliversNoMoreCalls(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	resolver := dns.NewResolver(dns.Options{Lookup: dns.System})
	defer resolver.Close()
	dial := safeDialer(new(net.Dialer).DialContext, resolver, new(atomic.Int64), nil, testutil.Timeout)
	client, err := dial(t.Context(), "tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	calls := make([]byte, 16<<20)
	_ = client.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
	written, _ := client.Write(calls)
	_ = client.Close()

	received, err := io.Copy(io.Discard, server)
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the server got %d of %d bytes and the error %v, want a reset", received, written, err)
	}
}
