package httpserver

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

// A client that requests large responses and does not read them must not use up the memory of the kernel.
func TestUnreadResponseNeedsLittleMemory(t *testing.T) {
	t.Parallel()
	l := newServer(t, func(o *Options) { o.WriteTimeout = 100 * time.Millisecond }).listener
	client := dial(t, l.Addr().String())
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	written := 0
	for err == nil {
		var n int
		n, err = conn.Write(make([]byte, 32<<10))
		written += n
	}
	if written > 1<<20 {
		t.Errorf("the kernel stores %d bytes", written)
	}
	_ = conn.Close()
	port := netip.MustParseAddrPort(client.RemoteAddr().String()).Port()
	peer := netip.MustParseAddrPort(client.LocalAddr().String()).Port()
	socket := fmt.Sprintf(" 0100007F:%04X 0100007F:%04X ", port, peer)
	testutil.Eventually(t, "the kernel has dropped the connection", func() bool {
		sockets, err := os.ReadFile("/proc/net/tcp")
		return err == nil && !strings.Contains(string(sockets), socket)
	})
}

func TestKernelReportsProgress(t *testing.T) {
	t.Parallel()
	l := newServer(t, nil).listener
	dial(t, l.Addr().String())
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	if _, err := accepted.Write(make([]byte, minProgress)); err != nil {
		t.Fatal(err)
	}
	s := &unwrap(accepted).timed
	testutil.Eventually(t, "the client has acknowledged the bytes, and a pause has begun", func() bool {
		received, pause := s.progress(s.tcp)
		return received == minProgress && pause > 0
	})
}
