package h2

import (
	"encoding/binary"
	"errors"
	"net"
	"os"
)

// onGoAway notes that the server accepts no further streams, and has not looked at the latest. A client ends the connection
// when it is done.
func (c *conn) onGoAway(f *frame) error {
	switch {
	case f.stream != 0:
		return connError{protocolError, "GOAWAY belongs to no stream"}
	case len(f.payload) < 8:
		return connError{frameSizeError, "GOAWAY is too short"}
	case c.server != nil:
		return nil
	}
	last := binary.BigEndian.Uint32(f.payload) & maxStreamID
	var refused []*stream
	c.mu.Lock()
	c.ending = true
	for id, s := range c.streams {
		if id > last {
			refused = append(refused, s)
			delete(c.streams, id)
		}
	}
	c.mu.Unlock()
	for _, s := range refused {
		s.abort(ErrNotProcessed)
	}
	return nil
}

// close ends all streams, writes what is left for the other side, and ends the connection.
func (c *conn) close(err error) {
	var e connError
	c.mu.Lock()
	if errors.As(err, &e) {
		c.appendGoAway(e.code, e.text)
	} else if errors.Is(err, os.ErrDeadlineExceeded) && !c.ending {
		c.appendGoAway(noError, "")
	}
	c.ending = true
	streams := c.streams
	c.streams = map[uint32]*stream{}
	c.mu.Unlock()
	cause := net.ErrClosed
	if c.server == nil {
		cause = endedError(err)
	}
	for _, s := range streams {
		s.abort(cause)
	}
	_ = c.flush() // the last response may not be written yet
	c.mu.Lock()
	c.err = net.ErrClosed
	returnOutput(c.buffers.queued)
	c.output, c.buffers.queued = nil, nil
	c.mu.Unlock()
	_ = c.net.Close()
}

// announceEnd asks the client to send further requests on another connection. It still accepts them for a moment.
func (c *conn) announceEnd() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.announced {
		c.announced = true
		c.appendGoAwayUntil(maxStreamID, noError, "")
		c.flushSoon()
	}
}

// refuseStreams accepts no further requests. The connection ends with its last stream.
func (c *conn) refuseStreams() {
	c.mu.Lock()
	if !c.ending {
		c.ending = true
		c.appendGoAway(noError, "")
		c.flushSoon()
	}
	isIdle := len(c.streams) == 0
	c.mu.Unlock()
	if isIdle {
		c.setFrameDeadline()
	}
}
