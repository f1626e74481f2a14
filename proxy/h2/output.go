package h2

import (
	"encoding/binary"
	"math"
	"runtime"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
)

// maxOwnOutput is up to how many bytes of output a connection grows a buffer of its own. For more, it borrows one until the output is written. So
// idle connections need little memory.
const maxOwnOutput = 4 << 10

//nolint:gochecknoglobals // a pool is shared by nature
var (
	// largeOutputs hold what may wait, one more frame, and headers. A slow client keeps two of them.
	largeOutputs = buffers.Pool{Size: maxQueued + 2*maxFrame, Max: 64} // 6 MiB
	// smallOutputs hold what fits into one record of TLS. A connection borrows one at most, and only if no large one is free.
	smallOutputs = buffers.Pool{Size: 16 << 10, Max: math.MaxInt32}
)

// outputBuffers is the memory for the output of a connection.
type outputBuffers struct {
	spare       []byte  // the connection's own buffer that is not in use
	queued      *[]byte // borrowed for the output; nil: that is in a buffer of the connection
	writing     *[]byte // the same for the write in progress
	isExhausted bool    // streams must wait for the end of a write, because no buffer has room for them
}

// The methods that append need the lock.

func (c *conn) appendSettings(namesAndValues ...uint32) {
	c.output = appendFrameHeader(c.output, 3*len(namesAndValues), frameSettings, 0, 0)
	for i := 0; i < len(namesAndValues); i += 2 {
		c.output = binary.BigEndian.AppendUint16(c.output, uint16(namesAndValues[i]))
		c.output = binary.BigEndian.AppendUint32(c.output, namesAndValues[i+1])
	}
}

func (c *conn) appendWindowUpdate(stream uint32, n int) {
	c.output = binary.BigEndian.AppendUint32(appendFrameHeader(c.output, 4, frameWindowUpdate, 0, stream), uint32(n))
}

func (c *conn) appendReset(stream uint32, code errorCode) {
	c.resets[c.resetCount%len(c.resets)] = stream
	c.resetCount++
	c.output = binary.BigEndian.AppendUint32(appendFrameHeader(c.output, 4, frameReset, 0, stream), uint32(code))
}

// appendGoAway names the last request that this side processes. A client processes none.
func (c *conn) appendGoAway(code errorCode, text string) {
	last := uint32(0)
	if c.server != nil {
		last = c.lastStream
	}
	c.appendGoAwayUntil(last, code, text)
}

func (c *conn) appendGoAwayUntil(last uint32, code errorCode, text string) {
	c.output = appendFrameHeader(c.output, 8+len(text), frameGoAway, 0, 0)
	c.output = binary.BigEndian.AppendUint32(c.output, last)
	c.output = append(binary.BigEndian.AppendUint32(c.output, uint32(code)), text...)
}

// appendBlock appends a header block in as many frames as it needs.
func (c *conn) appendBlock(stream uint32, block []byte, endStream bool) {
	kind, flags := frameHeaders, uint8(0)
	if endStream {
		flags = flagEndStream
	}
	for {
		part := block[:min(len(block), maxFrame)]
		block = block[len(part):]
		if len(block) == 0 {
			flags |= flagEndHeaders
		}
		c.output = append(appendFrameHeader(c.output, len(part), kind, flags, stream), part...)
		if len(block) == 0 {
			return
		}
		kind, flags = frameContinuation, 0
	}
}

// growOutput makes room for a frame with up to n bytes of a body, and returns how many fit. With 0, the stream must wait for a write.
func (c *conn) growOutput(n int) int {
	b := &c.buffers
	if len(c.output) >= maxQueued {
		return 0
	}
	if len(c.output)+frameHeaderSize+n <= max(cap(c.output), maxOwnOutput) {
		return n
	}
	if b.queued == nil {
		b.queued = largeOutputs.Get()
		if room := smallOutputs.Size - len(c.output) - frameHeaderSize; b.queued == nil && b.writing == nil && room > 0 {
			b.queued, n = smallOutputs.Get(), min(n, room)
		}
		if b.queued != nil {
			c.output, b.spare = append((*b.queued)[:0], c.output...), c.output
			return n
		}
	}
	b.isExhausted = true
	return 0
}

// returnOutput returns a borrowed buffer to its pool. It accepts nil.
func returnOutput(buffer *[]byte) {
	switch {
	case buffer == nil:
	case len(*buffer) == largeOutputs.Size:
		largeOutputs.Put(buffer)
	default:
		smallOutputs.Put(buffer)
	}
}

// flush writes the output until there is none.
func (c *conn) flush() error {
	for {
		c.writeOutput()
		c.mu.Lock()
		err := c.err
		if len(c.output) == 0 || err != nil {
			c.willFlush = false
			c.mu.Unlock()
			return err
		}
		c.mu.Unlock()
	}
}

// writeOutput writes the output that is there now. After an error, the next read fails as well.
func (c *conn) writeOutput() {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.output) == 0 || c.err != nil {
		return
	}
	frames, b := c.output, &c.buffers
	c.output, b.spare = b.spare[:0], nil
	b.writing, b.queued = b.queued, nil
	c.offerRoom()
	c.mu.Unlock()
	_, err := c.net.Write(frames)
	c.mu.Lock()
	if b.writing == nil && cap(frames) <= 2*maxOwnOutput { // append can have doubled it
		b.spare = frames
	}
	returnOutput(b.writing)
	b.writing = nil
	if b.isExhausted {
		b.isExhausted = false
		c.offerRoom()
	}
	if err != nil && c.err == nil {
		c.err = err
		c.wakeWriters()
	}
}

// flushSoon lets another goroutine write the output. Those that can run now add theirs first, so that one system call writes
// the frames of many streams. The connection is locked.
func (c *conn) flushSoon() {
	if len(c.output) > 0 && !c.willFlush {
		c.willFlush = true
		go func() {
			runtime.Gosched()
			_ = c.flush() // after an error, the next read fails as well
		}()
	}
}

// unlockAndFlush unlocks the connection and writes the output. If there are other streams, they may add theirs first.
func (c *conn) unlockAndFlush() {
	if len(c.streams) > 1 {
		c.flushSoon()
		c.mu.Unlock()
		return
	}
	c.mu.Unlock()
	c.writeOutput() // with flush, this stream would not end before a download that begins now, see TestStreamDoesNotWriteForLaterOnes
}

// offerRoom wakes the first stream that waits for room in the output. Waking all streams would waste CPU time, because one large body fills
// the output. While the buffers are exhausted, the end of the write calls it again. The connection is locked.
func (c *conn) offerRoom() {
	if len(c.waiting) > 0 && len(c.output) < maxQueued && !c.buffers.isExhausted {
		wake(c.waiting[0].writable)
	}
}

// beginWaiting makes the stream the last one that waits for room. One that waits already keeps its place: another stream may have taken the
// room that it was offered, see TestStreamsTakeTurns. The connection is locked.
func (s *stream) beginWaiting() {
	if !s.waitsForRoom {
		s.waitsForRoom, s.conn.waiting = true, append(s.conn.waiting, s)
	}
}

// endWaiting passes the turn on to the next stream, if this one has waited for room. The connection is locked.
func (s *stream) endWaiting() {
	if c := s.conn; s.waitsForRoom {
		s.waitsForRoom, c.waiting = false, slices.DeleteFunc(c.waiting, func(other *stream) bool { return other == s })
		c.offerRoom()
	}
}

func (c *conn) wakeWriters() {
	for _, s := range c.streams {
		wake(s.writable)
	}
}

// wake lets a waiting goroutine look again.
func wake(waiting chan struct{}) {
	select {
	case waiting <- struct{}{}:
	default: // it will
	}
}
