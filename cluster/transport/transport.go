// Package transport connects the members of a cluster. It implements memberlist's Transport with one TCP port and,
// if there is a key, TLS. Every connection begins with a new handshake, so recorded gossip cannot be replayed.
package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/internal/tlslimit"
)

// maxHandshakes limits the incoming connections that have not completed their handshake yet.
const maxHandshakes = 256

// maxHandshakeBytes limits what each of them may send. A member sends about 2 kB.
const maxHandshakeBytes = 6 << 10

// acceptRetryDelay is the pause after a failed Accept.
const acceptRetryDelay = 50 * time.Millisecond

// The first byte of a connection is its kind.
const (
	streamConn = 's' // one request and response, such as a push/pull; memberlist closes it
	packetConn = 'p' // stays open and carries packets in one direction, see packetSender
)

// Reasons for [RejectFunc].
const (
	RejectedKey  = "key"  // the peer has no accepted key, or speaks another protocol
	RejectedBusy = "busy" // more than maxHandshakes handshakes are in progress
	RejectedSize = "size" // a packet with too many bytes
)

// RejectFunc is called for each rejected connection. It must not block. The cause can be empty.
type RejectFunc func(reason, cause string)

// Transport sends and receives gossip.
type Transport struct {
	port     net.Listener
	keys     *Keyring
	timeout  time.Duration // to connect, and to send a packet
	onReject RejectFunc
	onDrop   func()

	packets chan *memberlist.Packet // received
	streams chan net.Conn           // accepted

	ctx     context.Context // canceled when all connections must be closed
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex               // guards senders
	senders map[string]*packetSender // by address; nil after Shutdown
	sending sync.WaitGroup
}

// Listen opens the port. If the port in conf is 0, Listen writes the port that the system has selected back to conf.
// onDrop is called for each packet that cannot be sent, and must not block.
func Listen(conf *memberlist.Config, keys *Keyring, onReject RejectFunc, onDrop func()) (*Transport, error) {
	port, err := net.Listen("tcp", net.JoinHostPort(conf.BindAddr, strconv.Itoa(conf.BindPort)))
	if err != nil {
		return nil, err
	}
	if conf.BindPort == 0 {
		conf.BindPort = port.Addr().(*net.TCPAddr).Port
		conf.AdvertisePort = conf.BindPort
	}

	t := &Transport{
		port:     port,
		keys:     keys,
		timeout:  conf.TCPTimeout,
		onReject: onReject,
		onDrop:   onDrop,
		packets:  make(chan *memberlist.Packet),
		streams:  make(chan net.Conn),
		senders:  make(map[string]*packetSender),
	}

	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.running.Go(t.accept)
	return t, nil
}

// FinalAdvertiseAddr implements [memberlist.Transport]. It returns the configured address unchanged.
func (t *Transport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	parsed := net.ParseIP(ip)
	if parsed == nil {
		return nil, 0, fmt.Errorf("cannot advertise %q", ip)
	}
	return parsed, port, nil
}

// PacketCh returns the received packets.
func (t *Transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh returns the accepted streams.
func (t *Transport) StreamCh() <-chan net.Conn { return t.streams }

// DialTimeout opens a stream to a member. The timeout also applies to writes. Otherwise memberlist would wait forever
// for a process that hangs.
func (t *Transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := t.dial(addr, streamConn, t.keys.tls.Load(), timeout)
	if err != nil {
		return nil, err
	}
	if err := conn.SetWriteDeadline(time.Now().Add(timeout)); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// dial connects to a member, completes the TLS handshake unless conf is nil, and sends the kind of the connection.
func (t *Transport) dial(addr string, kind byte, conf *tls.Config, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(t.ctx, timeout)
	defer cancel()

	dialer := net.Dialer{LocalAddr: t.sourceAddr()}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	setAckTimeout(conn.(*net.TCPConn), timeout)

	if conf != nil {
		secure := tls.Client(conn, conf)
		if err := secure.HandshakeContext(ctx); err != nil {
			_ = conn.Close()
			return nil, handshakeError(addr, err)
		}
		conn = secure
	}

	if _, err := conn.Write([]byte{kind}); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// handshakeError explains why the handshake of an outgoing connection has failed.
func handshakeError(addr string, err error) error {
	if unknown := (x509.UnknownAuthorityError{}); errors.As(err, &unknown) {
		return fmt.Errorf("%s has a different cluster.secret_key", addr)
	}
	return fmt.Errorf("cannot authenticate %s: %w", addr, explainHandshake(err))
}

// explainHandshake adds a hint to err if the other side does not seem to speak TLS at all. Without the hint, the
// operator would look for a mismatch between the keys.
func explainHandshake(err error) error {
	_, isOtherProtocol := errors.AsType[tls.RecordHeaderError](err)
	if isOtherProtocol || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf(
			"%w; it may have no cluster.secret_key, or run a version with a different gossip protocol", err)
	}
	return err
}

// sourceAddr returns the local address for outgoing connections: the listener's IP address, or nil (any) if it listens
// on all addresses. On a machine with several networks, connections thus come from the address that the other members
// know.
func (t *Transport) sourceAddr() net.Addr {
	ip := t.port.Addr().(*net.TCPAddr).IP
	if ip.IsUnspecified() {
		return nil
	}
	return &net.TCPAddr{IP: ip}
}

// accept serves each incoming connection in its own goroutine, until the listener is closed.
func (t *Transport) accept() {
	var pending handshakes
	for {
		conn, err := t.port.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // for example, there is no free file descriptor
			time.Sleep(acceptRetryDelay)
			continue
		}

		closedOldest := pending.add(conn)
		if closedOldest {
			t.onReject(RejectedBusy, "")
		}
		t.running.Go(func() { t.serve(conn, func() { pending.remove(conn) }) })
	}
}

// handshakes lists the incoming connections whose handshake is still in progress, oldest first.
type handshakes struct {
	mu    sync.Mutex
	conns []net.Conn
}

// add registers a new connection. At maxHandshakes, it closes the oldest one and returns true. A member completes its
// handshake within milliseconds, before it becomes the oldest, so an attacker cannot lock members out by holding
// connections open.
func (h *handshakes) add(conn net.Conn) (closedOldest bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if len(h.conns) >= maxHandshakes {
		_ = h.conns[0].Close()
		h.conns = slices.Delete(h.conns, 0, 1)
		closedOldest = true
	}
	h.conns = append(h.conns, conn)
	return closedOldest
}

func (h *handshakes) remove(conn net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if i := slices.Index(h.conns, conn); i >= 0 {
		h.conns = slices.Delete(h.conns, i, i+1)
	}
}

// serve handles one incoming connection. After the handshake, it either receives packets from it, or passes it to
// memberlist as a stream. It calls handshakeDone as soon as the handshake has succeeded or failed.
func (t *Transport) serve(socket net.Conn, handshakeDone func()) {
	stop := context.AfterFunc(t.ctx, func() { _ = socket.Close() })
	defer stop()

	conf := t.keys.tls.Load()
	conn, kind, err := t.handshake(socket, conf)
	handshakeDone()

	switch {
	case err != nil:
		_ = socket.Close()
		if !wasAborted(err) && t.ctx.Err() == nil {
			t.onReject(RejectedKey, fmt.Sprintf("%s: %s", socket.RemoteAddr(), explainHandshake(err)))
		}
	case kind == packetConn:
		t.receivePackets(conn, conf)
		_ = conn.Close()
	default:
		select {
		case t.streams <- conn: // memberlist closes it
		case <-t.ctx.Done():
		}
	}
}

// wasAborted reports whether a handshake failed because the connection was closed or timed out, which does not indicate
// a wrong key. Typical causes are a port scan, a slow peer, and handshakes.add closing the connection, which is counted
// as [RejectedBusy].
func wasAborted(err error) bool {
	return errors.Is(err, io.EOF) ||
		errors.Is(err, syscall.ECONNRESET) ||
		errors.Is(err, os.ErrDeadlineExceeded) ||
		errors.Is(err, net.ErrClosed)
}

// handshake authenticates the other side and reads the kind of the connection.
func (t *Transport) handshake(conn net.Conn, conf *tls.Config) (_ net.Conn, kind byte, err error) {
	if err := conn.SetDeadline(time.Now().Add(t.timeout)); err != nil {
		return nil, 0, err
	}

	if conf != nil {
		conn = tlslimit.Server(conn, conf, maxHandshakeBytes)
	}

	first := make([]byte, 1)
	if _, err := conn.Read(first); err != nil {
		return nil, 0, err
	}
	kind = first[0]
	if kind != packetConn && kind != streamConn {
		return nil, 0, errors.New(
			"not gossip, a version with a different gossip protocol, " +
				"or encrypted although this node has no cluster.secret_key")
	}
	return conn, kind, conn.SetDeadline(time.Time{})
}

// Shutdown sends the remaining packets and closes all connections.
func (t *Transport) Shutdown() error {
	err := t.port.Close()
	t.stopSenders()
	t.cancel()
	t.running.Wait()
	t.sending.Wait()
	return err
}
