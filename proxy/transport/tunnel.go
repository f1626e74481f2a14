package transport

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
)

// tunnelBufferSize is the buffer size per direction.
const tunnelBufferSize = 4 << 10

// Tunnel connects the client and the upstream of a WebSocket. It copies bytes without parsing them.
// The owner must call Run or Close.
type Tunnel struct {
	// OnClose is called once when the upstream connection is closed. It can be nil.
	OnClose func()

	all         *Tunnels
	log         *zerolog.Logger
	upstream    *conn
	client      net.Conn
	idleTimeout time.Duration

	lastActivity   atomic.Int64 // Unix time in nanoseconds
	received, sent atomic.Int64 // bytes from and to the client
	interrupted    atomic.Bool
	closed         sync.Once
}

// Run copies data until both directions have ended, one has failed, both were idle for the idle timeout, or the gateway
// shuts down. If one direction ends, the other one continues. The caller must close the client connection.
func (t *Tunnel) Run(client net.Conn) {
	defer t.Close()
	t.client = client
	if !t.all.add(t) {
		return
	}
	defer t.all.remove(t)
	t.lastActivity.Store(time.Now().UnixNano())
	_ = t.upstream.SetDeadline(time.Time{})
	var up sync.WaitGroup
	up.Go(func() {
		err := panics.Catch(t.log, "", func() error { return t.copyOneWay(client, client, t.upstream, &t.received) })
		t.endOneWay(t.upstream.Conn, err)
	})
	t.endOneWay(client, t.copyOneWay(t.upstream.reader, t.upstream, client, &t.sent))
	up.Wait()
}

// BytesTransferred returns the number of bytes received from and sent to the client.
func (t *Tunnel) BytesTransferred() (received, sent int64) { return t.received.Load(), t.sent.Load() }

// Close closes the upstream connection. It can be called repeatedly.
func (t *Tunnel) Close() {
	t.closed.Do(func() {
		t.upstream.finish(true)
		if t.OnClose != nil {
			t.OnClose()
		}
	})
}

// copyOneWay copies one direction. from reads from the connection source. It returns io.EOF if the sender has ended it.
func (t *Tunnel) copyOneWay(from io.Reader, source, to net.Conn, count *atomic.Int64) error {
	buffer := make([]byte, tunnelBufferSize)
	for {
		// A new deadline may replace the one that interrupt has set, so interrupted is checked after each.
		if source.SetReadDeadline(time.Unix(0, t.lastActivity.Load()).Add(t.idleTimeout)) != nil || t.interrupted.Load() {
			return net.ErrClosed
		}
		n, err := from.Read(buffer)
		if n > 0 {
			t.lastActivity.Store(time.Now().UnixNano())
			count.Add(int64(n))
			if _ = to.SetWriteDeadline(time.Now().Add(t.idleTimeout)); t.interrupted.Load() {
				return net.ErrClosed
			}
			if _, err := to.Write(buffer[:n]); err != nil {
				return net.ErrClosed
			}
		}
		otherWayWasActive := isTimeout(err) && time.Since(time.Unix(0, t.lastActivity.Load())) < t.idleTimeout
		if err != nil && !otherWayWasActive {
			return err
		}
	}
}

// endOneWay passes a regular end on as a half-close. After any other error, it ends both directions.
func (t *Tunnel) endOneWay(to net.Conn, err error) {
	if !errors.Is(err, io.EOF) {
		t.interrupt()
		return
	}
	if hijacked, ok := to.(interface{ UnsafeConn() net.Conn }); ok { // fasthttp hides the type of the connection
		to = hijacked.UnsafeConn()
	}
	if c, ok := to.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite()
	}
}

// interrupt ends both directions.
func (t *Tunnel) interrupt() {
	t.interrupted.Store(true)
	resetOnClose(t.upstream.socket)
	_ = t.upstream.SetDeadline(longAgo)
	_ = t.client.SetDeadline(longAgo)
}

// Tunnels tracks the running tunnels of all transports, so that a shutdown can end them.
type Tunnels struct {
	active prometheus.Gauge

	mu      sync.Mutex
	running map[*Tunnel]struct{}
	closing bool
	wg      sync.WaitGroup
}

// add returns false during shutdown.
func (s *Tunnels) add(tunnel *Tunnel) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return false
	}
	s.running[tunnel] = struct{}{}
	s.wg.Add(1)
	s.active.Inc()
	return true
}

func (s *Tunnels) remove(tunnel *Tunnel) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, tunnel)
	s.active.Dec()
	s.wg.Done()
}

// Close ends all tunnels and waits for them. New ones are rejected.
func (s *Tunnels) Close() {
	s.mu.Lock()
	s.closing = true
	for tunnel := range s.running {
		tunnel.interrupt()
	}
	s.mu.Unlock()
	s.wg.Wait()
}
