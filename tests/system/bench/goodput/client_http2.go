//go:build linux

package main

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"strconv"
	"sync"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

const (
	// maxStreams is the lowest limit of the three proxies for the streams of a connection.
	maxStreams = 100
	// connWindow is so large that a trial needs no further WINDOW_UPDATE.
	connWindow = 1 << 30
	// headerTableSize is the default size of HPACK's dynamic table.
	headerTableSize = 4096
)

// http2Client has one connection, which it replaces when it fails. It resets a stream to give up. The client of
// net/http would retry refused streams, and so send more than the benchmark says.
type http2Client struct {
	dialer

	mu   sync.Mutex // guards conn and all that it has, but for reading frames
	conn *http2Conn // nil if there is none
}

type http2Conn struct {
	net.Conn
	framer  *http2.Framer
	encoder *hpack.Encoder
	block   bytes.Buffer // the output of encoder

	nextID  uint32
	streams map[uint32]*stream
}

type stream struct {
	status int
	done   chan struct{} // closed when status is final
}

func (c *http2Client) get(deadline time.Time) int {
	conn, id, s := c.send(deadline)
	if s == nil {
		return noResponse
	}

	select {
	case <-s.done:
		return s.status
	case <-time.After(time.Until(deadline)):
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if conn.streams[id] != nil {
		delete(conn.streams, id)
		_ = conn.framer.WriteRSTStream(id, http2.ErrCodeCancel) // if the connection has failed, read notices
	}
	return noResponse
}

// send opens a stream. If it cannot, s is nil.
func (c *http2Client) send(deadline time.Time) (conn *http2Conn, id uint32, s *stream) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.conn == nil && c.connectLocked(deadline) != nil {
		return nil, 0, nil
	}
	conn = c.conn
	if len(conn.streams) >= maxStreams {
		return nil, 0, nil
	}

	id = conn.nextID
	conn.nextID += 2
	s = &stream{done: make(chan struct{})}
	conn.streams[id] = s

	conn.block.Reset()
	for _, field := range [][2]string{
		{":method", "GET"}, {":scheme", "https"}, {":authority", "localhost"}, {":path", "/"},
	} {
		_ = conn.encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]}) // a buffer does not fail
	}
	headers := http2.HeadersFrameParam{
		StreamID:      id,
		BlockFragment: conn.block.Bytes(),
		EndStream:     true,
		EndHeaders:    true,
	}
	_ = conn.framer.WriteHeaders(headers) // if the connection has failed, read notices
	return conn, id, s
}

func (c *http2Client) connectLocked(deadline time.Time) error {
	socket, err := c.dial(deadline)
	if err != nil {
		return err
	}
	if _, err := io.WriteString(socket, http2.ClientPreface); err != nil {
		_ = socket.Close()
		return err
	}

	conn := &http2Conn{Conn: socket, nextID: 1, streams: map[uint32]*stream{}}
	conn.encoder = hpack.NewEncoder(&conn.block)
	conn.framer = http2.NewFramer(socket, bufio.NewReader(socket))
	conn.framer.ReadMetaHeaders = hpack.NewDecoder(headerTableSize, nil)

	// If the connection has failed, read notices.
	_ = socket.SetDeadline(time.Time{})
	_ = conn.framer.WriteSettings()
	_ = conn.framer.WriteWindowUpdate(0, connWindow)

	c.conn = conn
	go c.read(conn)
	return nil
}

// read handles the frames of a connection until it fails or is closed. Its streams then time out.
func (c *http2Client) read(conn *http2Conn) {
	defer conn.Close()

	for {
		frame, err := conn.framer.ReadFrame()
		_, isGoAway := frame.(*http2.GoAwayFrame)

		c.mu.Lock()
		if (err != nil || isGoAway) && c.conn == conn {
			c.conn = nil
		}
		if err == nil {
			conn.handle(frame)
		}
		c.mu.Unlock()

		if err != nil {
			return
		}
	}
}

func (c *http2Conn) handle(frame http2.Frame) {
	if settings, ok := frame.(*http2.SettingsFrame); ok && !settings.IsAck() {
		_ = c.framer.WriteSettingsAck() // if the connection has failed, the next read does too
	}

	id := frame.Header().StreamID
	s := c.streams[id]
	if s == nil {
		return
	}

	hasEnded := false
	switch frame := frame.(type) {
	case *http2.MetaHeadersFrame:
		s.status, _ = strconv.Atoi(frame.PseudoValue("status")) // 0 is noResponse
		hasEnded = frame.StreamEnded()
	case *http2.DataFrame:
		hasEnded = frame.StreamEnded()
	case *http2.RSTStreamFrame:
		s.status = noResponse
		hasEnded = true
	}

	if hasEnded {
		delete(c.streams, id)
		close(s.done)
	}
}

func (c *http2Client) close() {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.conn != nil {
		_ = c.conn.Close()
	}
}
