package proxy

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
)

// tunnelBufferSize is the buffer size per direction.
const tunnelBufferSize = 4 << 10

// IsWebSocketUpgrade reports whether a client requests a WebSocket (RFC 6455, section 4.1). Other
// upgrades are ignored, as RFC 9110, section 7.8 allows.
func IsWebSocketUpgrade(r *fasthttp.Request) bool {
	h := &r.Header
	if !h.IsGet() || !h.IsHTTP11() || h.ConnectionClose() || r.IsBodyStream() || h.ContentLength() > 0 {
		return false
	}
	if !bytes.EqualFold(h.Peek("Upgrade"), []byte("websocket")) {
		return false
	}
	for _, value := range h.PeekAll("Connection") {
		for token := range bytes.SplitSeq(value, []byte(",")) {
			if bytes.EqualFold(bytes.TrimSpace(token), []byte("upgrade")) {
				return true
			}
		}
	}
	return false
}

type headerSetter interface{ Set(name, value string) }

// setUpgrade restores the headers that were removed as hop-by-hop.
func setUpgrade(h headerSetter) {
	h.Set("Connection", "Upgrade")
	h.Set("Upgrade", "websocket")
}

// Tunnel connects the client and the upstream of a WebSocket. It copies bytes without parsing them.
// The owner must call Run or Close.
type Tunnel struct {
	webSockets  *webSocketSet
	log         *zerolog.Logger
	upstream    *conn
	reader      *bufio.Reader
	idleTimeout time.Duration
	release     func() // can be called repeatedly

	lastActivity atomic.Int64 // Unix time in nanoseconds
	received     atomic.Int64
	sent         atomic.Int64
	interrupted  atomic.Bool
	client       net.Conn
}

// Run copies data until both directions have ended, one has failed, both were idle for
// idle_timeout_ms, or the gateway shuts down. If one direction ends, the other one continues. The
// caller must close the client connection.
func (t *Tunnel) Run(client net.Conn) {
	defer t.Close()
	t.client = client
	if !t.webSockets.add(t) {
		return
	}
	defer t.webSockets.remove(t)
	t.lastActivity.Store(time.Now().UnixNano())
	_ = t.upstream.SetDeadline(time.Time{})
	var up sync.WaitGroup
	up.Go(func() {
		hasEnded := false
		_ = panics.Catch(t.log, "", func() error {
			hasEnded = t.copyOneWay(client, client, t.upstream, &t.received)
			return nil
		})
		if hasEnded {
			closeWrite(t.upstream.Conn)
		} else {
			t.interrupt()
		}
	})
	if t.copyOneWay(t.reader, t.upstream, client, &t.sent) {
		closeWrite(client)
	} else {
		t.interrupt()
	}
	up.Wait()
}

// BytesTransferred returns the number of bytes received from and sent to the client.
func (t *Tunnel) BytesTransferred() (received, sent int64) { return t.received.Load(), t.sent.Load() }

// Close closes the upstream connection. It can be called repeatedly.
func (t *Tunnel) Close() { t.release() }

// copyOneWay copies one direction. from reads from the connection source. It returns true if the sender ended it regularly.
func (t *Tunnel) copyOneWay(from io.Reader, source, to net.Conn, count *atomic.Int64) bool {
	buffer := make([]byte, tunnelBufferSize)
	for {
		if source.SetReadDeadline(time.Unix(0, t.lastActivity.Load()).Add(t.idleTimeout)) != nil || t.interrupted.Load() {
			return false
		}
		n, err := from.Read(buffer)
		if n > 0 {
			t.lastActivity.Store(time.Now().UnixNano())
			count.Add(int64(n))
			_ = to.SetWriteDeadline(time.Now().Add(t.idleTimeout))
			if t.interrupted.Load() { // the new deadline may have replaced that of interrupt
				return false
			}
			if _, err := to.Write(buffer[:n]); err != nil {
				return false
			}
		}
		switch {
		case err == nil:
		case isTimeout(err) && time.Since(time.Unix(0, t.lastActivity.Load())) < t.idleTimeout:
			// The other direction was active.
		default:
			return errors.Is(err, io.EOF)
		}
	}
}

// interrupt ends both directions.
func (t *Tunnel) interrupt() {
	t.interrupted.Store(true)
	t.upstream.resetOnClose()
	past := time.Unix(1, 0)
	_ = t.upstream.SetDeadline(past)
	_ = t.client.SetDeadline(past)
}

// closeWrite closes the sending direction. It unwraps hijacked connections, because fasthttp hides
// their type.
func closeWrite(c net.Conn) {
	if hijacked, ok := c.(interface{ UnsafeConn() net.Conn }); ok {
		c = hijacked.UnsafeConn()
	}
	if conn, ok := c.(interface{ CloseWrite() error }); ok {
		_ = conn.CloseWrite()
	}
}

// webSocketSet tracks all active WebSockets across configurations.
type webSocketSet struct {
	active prometheus.Gauge

	mu      sync.Mutex
	running map[*Tunnel]struct{}
	closing bool
	wg      sync.WaitGroup
}

func newWebSocketSet(r prometheus.Registerer) *webSocketSet {
	return &webSocketSet{
		active:  metric.Gauge(r, "gateway_websockets_active", "Active WebSocket connections."),
		running: map[*Tunnel]struct{}{},
	}
}

// add returns false during shutdown.
func (s *webSocketSet) add(tunnel *Tunnel) bool {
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

func (s *webSocketSet) remove(tunnel *Tunnel) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, tunnel)
	s.active.Dec()
	s.wg.Done()
}

// CloseTunnels ends all WebSockets and waits for them. New ones are rejected.
func (b *Proxy) CloseTunnels() {
	s := b.webSockets
	s.mu.Lock()
	s.closing = true
	for tunnel := range s.running {
		tunnel.interrupt()
	}
	s.mu.Unlock()
	s.wg.Wait()
}
