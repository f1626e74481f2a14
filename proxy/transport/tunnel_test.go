package transport

import (
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// interruptingReader interrupts its tunnel just before it returns data.
type interruptingReader struct{ tunnel *Tunnel }

func (r interruptingReader) Read(b []byte) (int, error) {
	r.tunnel.interrupt()
	return len(b), nil
}

// A shutdown interrupts a tunnel that has just read data. If the tunnel still wrote it to an upstream that does not
// read, the shutdown would wait for the idle timeout.
func TestInterruptedTunnelDoesNotWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, _ := net.Pipe()
		upstream, _ := net.Pipe() // nobody reads the other end
		tunnel := &Tunnel{
			client:      client,
			upstream:    newConn(upstream, upstream, newLifetime(upstream, 0)),
			idleTimeout: time.Minute,
		}

		start := time.Now()
		// This copies from the client to the upstream, with the reader in place of the client's data.
		tunnel.copyOneWay(interruptingReader{tunnel}, client, tunnel.upstream, new(atomic.Int64))

		if took := time.Since(start); took != 0 {
			t.Errorf("the tunnel has ended after %s, want at once", took)
		}
	})
}
