package h2

import (
	"bytes"
	"encoding/binary"
	"math"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
	"github.com/go-api-gateway-pro/gateway/internal/header"
)

const (
	// maxQueued is how many bytes of output may be queued before streams have to wait.
	maxQueued = 4 * maxFrame
	// maxOwnOutput is the size of the buffer that a connection keeps. For more output, it borrows a buffer until that
	// is written, so that idle connections need little memory.
	maxOwnOutput = 4 << 10
)

//nolint:gochecknoglobals // a pool is shared by nature
var (
	// largeOutputs hold maxQueued, one more frame, and headers. A slow client keeps two of them.
	largeOutputs = buffers.Pool{Size: maxQueued + 2*maxFrame, Max: 64} // 6 MiB
	// smallOutputs hold what fits into one record of TLS. A connection borrows one at most, and only if no large one is
	// free.
	smallOutputs = buffers.Pool{Size: 16 << 10, Max: math.MaxInt32}
)

// frameWriter is the output of a connection. conn.mu guards it, and must be held for the methods that append or encode.
type frameWriter struct {
	output    []byte // frames that were not written yet
	buffers   outputBuffers
	waiting   []*stream  // the queue of streams that wait for room in the output
	willFlush bool       // a goroutine is about to write the output
	writing   sync.Mutex // held while the output is written; locked before conn.mu

	encoder *hpack.Encoder
	encoded bytes.Buffer // the header block that encoder writes

	recentResets [64]uint32 // a ring of the streams for which RST_STREAM was sent
	resetsSent   int
}

// outputBuffers is the memory for the output of a connection.
type outputBuffers struct {
	spare       []byte  // the connection's own buffer that is not in use
	queued      *[]byte // borrowed for the output; nil: the output is in the connection's own buffer
	writing     *[]byte // borrowed for the write in progress
	isExhausted bool    // streams must wait for the end of a write, because no buffer has room for them
}

// appendSettings appends the first frames of a connection: SETTINGS with the header limit and one setting of the role,
// and the WINDOW_UPDATE that opens the connection window.
func (c *conn) appendSettings(id uint16, value uint32) {
	be := binary.BigEndian
	c.output = appendFrameHeader(c.output, 12, frameSettings, 0, 0)
	c.output = be.AppendUint32(be.AppendUint16(c.output, id), value)
	c.output = be.AppendUint32(be.AppendUint16(c.output, settingMaxHeaderBytes), uint32(c.limits.MaxHeaderBytes))
	c.appendWindowUpdate(0, connWindow-defaultWindow)
}

func (c *conn) appendWindowUpdate(stream uint32, n int) {
	c.output = binary.BigEndian.AppendUint32(appendFrameHeader(c.output, 4, frameWindowUpdate, 0, stream), uint32(n))
}

func (c *conn) appendReset(stream uint32, code errorCode) {
	c.recentResets[c.resetsSent%len(c.recentResets)] = stream
	c.resetsSent++
	c.output = binary.BigEndian.AppendUint32(appendFrameHeader(c.output, 4, frameReset, 0, stream), uint32(code))
}

// appendGoAway appends a GOAWAY. last is the highest stream of the peer that this side processes.
func (c *conn) appendGoAway(last uint32, code errorCode, text string) {
	c.output = appendFrameHeader(c.output, 8+len(text), frameGoAway, 0, 0)
	c.output = binary.BigEndian.AppendUint32(c.output, last)
	c.output = append(binary.BigEndian.AppendUint32(c.output, uint32(code)), text...)
}

// encodeField adds a field to c.encoded. Secrets, and values that are new each time, stay out of the dynamic table.
func (c *conn) encodeField(name, value string) {
	neverIndexed := header.ClassOf(name).Has(header.Credential|header.Correlation) ||
		name == "ratelimit" || name == "x-ratelimit-remaining"
	_ = c.encoder.WriteField(hpack.HeaderField{Name: name, Value: value, Sensitive: neverIndexed}) // writes to memory
}

func lowerCase(name []byte) string { return string(bytes.ToLower(name)) }

// appendBlock appends the fields that were encoded since the last call as a header block, in as many frames as it
// needs.
func (c *conn) appendBlock(stream uint32, endStream bool) {
	block := c.encoded.Bytes()
	defer c.encoded.Reset()
	kind := frameHeaders
	flags := uint8(0)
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
		kind = frameContinuation
		flags = 0
	}
}

// growOutput makes room for a frame with up to n bytes of a body, and returns how many fit. With 0, the stream must
// wait for a write.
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
	frames := c.output
	b := &c.buffers
	c.output = b.spare[:0]
	b.spare = nil
	b.writing = b.queued
	b.queued = nil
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

// flushSoon lets another goroutine write the output. Goroutines that are runnable add their frames first, so that one
// system call writes the frames of many streams. conn.mu must be held.
func (c *conn) flushSoon() {
	if len(c.output) > 0 && !c.willFlush {
		c.willFlush = true
		go func() {
			runtime.Gosched()
			_ = c.flush() // after an error, the next read fails as well
		}()
	}
}

// unlockAndFlush unlocks the connection and writes the output. If there are other streams, they may add their frames
// first.
func (c *conn) unlockAndFlush() {
	if len(c.streams) > 1 {
		c.flushSoon()
		c.mu.Unlock()
		return
	}
	c.mu.Unlock()
	// flush would keep this stream busy with a download that begins now, see TestStreamDoesNotWriteForLaterOnes.
	c.writeOutput()
}

// offerRoom wakes the first stream that waits for room in the output. Waking all streams would waste CPU time, because
// one large body fills the output. While the buffers are exhausted, the end of the write calls it again. conn.mu must
// be held.
func (c *conn) offerRoom() {
	if len(c.waiting) > 0 && len(c.output) < maxQueued && !c.buffers.isExhausted {
		wake(c.waiting[0].writable)
	}
}

// beginWaiting queues the stream for room in the output. A stream that is already queued keeps its position: another
// stream may have taken the room that it was offered, see TestStreamsTakeTurns. conn.mu must be held.
func (s *stream) beginWaiting() {
	if !s.waitsForRoom {
		s.waitsForRoom, s.conn.waiting = true, append(s.conn.waiting, s)
	}
}

// endWaiting removes the stream from the queue, if it is in it, and wakes the next one. conn.mu must be held.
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

// wake signals a wake-up channel without blocking.
func wake(waiting chan struct{}) {
	select {
	case waiting <- struct{}{}:
	default: // a signal is already pending
	}
}
