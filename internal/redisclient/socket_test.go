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

// After a partition, the kernel would deliver the calls that are left in the send buffer of a closed connection, and
// Redis would charge them long after the node has given up. So closing must reset the connection.
func TestClosedConnectionDeliversNoMoreCalls(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	resolver := dns.NewResolver(dns.Options{Lookup: dns.System})
	defer resolver.Close()
	// The dialer of all connections to Redis. Its resolver and its generation counter play no part here.
	d := &dialer{timeout: testutil.Timeout, resolver: resolver, generation: new(atomic.Int64), lag: noLag}
	d.open = d.dialIP
	client, err := d.dial(t.Context(), "tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	// A server that does not read stands in for the partition. The client writes until all buffers are full.
	calls := make([]byte, 16<<20) // more than the buffers hold
	_ = client.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
	written, _ := client.Write(calls)
	_ = client.Close()

	received, err := io.Copy(io.Discard, server)
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the server got %d of %d bytes and the error %v, want a reset", received, written, err)
	}
}
