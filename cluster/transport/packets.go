package transport

import (
	"bufio"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	maxPacketBytes  = 5 << 20                // the largest message of package cluster, and room for headers
	packetQueueSize = 1024                   // packets to one address
	maxQueuedBytes  = 8 << 20                // per address
	packetConnIdle  = time.Minute            // an unused connection is closed after this time
	flushTimeout    = 500 * time.Millisecond // to send the remaining packets before a shutdown
)

// packetSender sends packets to one address over a connection that stays open. It behaves like UDP, as memberlist
// expects: the caller never waits, and packets can be lost.
type packetSender struct {
	t           *Transport
	addr        string
	queue       chan []byte // length-prefixed packets; closed by stopSenders
	queuedBytes atomic.Int64

	conn net.Conn    // nil while not connected
	conf *tls.Config // the configuration with which conn was opened
}

// WriteTo implements [memberlist.Transport]. It queues a packet of at most 5 MiB for addr. If the queue is full, it
// drops the packet but returns no error. memberlist would take an error for a local problem, and would not suspect the
// member that has stopped reading its probes.
func (t *Transport) WriteTo(packet []byte, addr string) (time.Time, error) {
	if len(packet) > maxPacketBytes {
		return time.Time{}, fmt.Errorf("a packet must be at most %d bytes, got %d", maxPacketBytes, len(packet))
	}

	frame := binary.BigEndian.AppendUint32(nil, uint32(len(packet)))
	frame = append(frame, packet...)

	t.mu.Lock()
	defer t.mu.Unlock()

	if t.senders == nil {
		return time.Time{}, net.ErrClosed
	}

	s := t.senders[addr]
	if s == nil {
		s = &packetSender{t: t, addr: addr, queue: make(chan []byte, packetQueueSize)}
		t.senders[addr] = s
		t.sending.Go(s.run)
	}

	isFull := len(s.queue) == cap(s.queue) || s.queuedBytes.Load()+int64(len(frame)) > maxQueuedBytes
	if isFull {
		t.onDrop()
		return time.Now(), nil
	}

	s.queuedBytes.Add(int64(len(frame)))
	s.queue <- frame // does not block, because all writers hold t.mu
	return time.Now(), nil
}

// run sends the queued packets until the queue is closed, or has been empty for packetConnIdle.
func (s *packetSender) run() {
	defer s.disconnect()

	idle := time.NewTimer(packetConnIdle)
	defer idle.Stop()

	for {
		select {
		case frame, open := <-s.queue:
			if !open {
				return
			}
			s.queuedBytes.Add(-int64(len(frame)))
			s.send(frame)
			idle.Reset(packetConnIdle)
		case <-idle.C:
			if s.t.removeIdle(s) {
				return
			}
		}
	}
}

// send sends one packet. It connects first if there is no connection yet, if the keys were replaced, or if writing to
// the old connection fails, for example because the other side has restarted.
func (s *packetSender) send(frame []byte) {
	conf := s.t.keys.tls.Load()
	if s.conn != nil && s.conf == conf && s.write(frame) {
		return
	}

	s.disconnect()
	conn, err := s.t.dial(s.addr, packetConn, conf, s.t.timeout)
	if err != nil {
		s.t.onDrop()

		// Drop the packets that were queued during the failed dial, because they would arrive too late.
		for len(s.queue) > 0 {
			late := <-s.queue
			s.queuedBytes.Add(-int64(len(late)))
			s.t.onDrop()
		}
		return
	}

	s.conn = conn
	s.conf = conf
	s.t.sending.Go(func() {
		// Nothing arrives on this connection. The read only notices when the other side closes it.
		_, _ = io.Copy(io.Discard, conn)
		_ = conn.Close()
	})

	if !s.write(frame) {
		s.t.onDrop()
		s.disconnect() // a part of the frame may have been sent
	}
}

// write writes a frame to the open connection, and reports whether that succeeded.
func (s *packetSender) write(frame []byte) bool {
	if s.conn.SetWriteDeadline(time.Now().Add(s.t.timeout)) != nil {
		return false
	}
	_, err := s.conn.Write(frame)
	return err == nil
}

func (s *packetSender) disconnect() {
	if s.conn != nil {
		_ = s.conn.Close()
		s.conn = nil
	}
}

// removeIdle unregisters a sender that has had no packets for packetConnIdle, and reports whether it did. It returns
// false if a packet has just been queued, or if Reconnect has already unregistered the sender. In that case, the
// address may have a new sender, which must stay registered so that its queue gets closed at shutdown.
func (t *Transport) removeIdle(s *packetSender) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.senders[s.addr] != s || len(s.queue) > 0 {
		return false
	}
	delete(t.senders, s.addr)
	return true
}

// Reconnect makes the next packets use new connections. Call it after this machine has lost an IP address: writes to
// connections from that address still succeed, but the data never arrives.
func (t *Transport) Reconnect() {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, s := range t.senders {
		close(s.queue)
	}
	clear(t.senders)
}

// stopSenders closes all queues, and waits until their packets are sent, for at most flushTimeout.
func (t *Transport) stopSenders() {
	t.mu.Lock()
	for _, s := range t.senders {
		close(s.queue)
	}
	t.senders = nil
	t.mu.Unlock()

	sent := make(chan struct{})
	go func() {
		t.sending.Wait()
		close(sent)
	}()
	select {
	case <-sent:
	case <-time.After(flushTimeout):
	}
}

// receivePackets passes packets to memberlist until the connection is closed or its key is no longer accepted.
func (t *Transport) receivePackets(conn net.Conn, conf *tls.Config) {
	r := bufio.NewReader(conn)
	for {
		var header [4]byte
		if _, err := io.ReadFull(r, header[:]); err != nil {
			return
		}
		size := binary.BigEndian.Uint32(header[:])
		if size > maxPacketBytes {
			t.onReject(RejectedSize, "")
			return
		}

		packet := make([]byte, size)
		if _, err := io.ReadFull(r, packet); err != nil {
			return
		}

		// If the keys were replaced, check the connection's key again.
		if current := t.keys.tls.Load(); current != conf {
			if !accepts(current, conn) {
				return
			}
			conf = current
		}

		select {
		case t.packets <- &memberlist.Packet{Buf: packet, From: conn.RemoteAddr(), Timestamp: time.Now()}:
		case <-t.ctx.Done():
			return
		}
	}
}
