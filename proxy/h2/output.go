package h2

import (
	"bytes"
	"encoding/binary"
	"math"
	"runtime"
	"slices"

	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
	"github.com/go-api-gateway-pro/gateway/internal/header"
)

const (
	// maxQueued is how many bytes of output may be queued before streams have to wait.
	maxQueued = 4 * maxFrame
	// maxOwnOutput is the size of the output buffer that a connection keeps, in bytes. For more output, it borrows a
	// buffer from a pool and returns it after the write, so that idle connections need little memory.
	maxOwnOutput = 4 << 10
	// largeBlock is the size in bytes above which a header block must leave no memory behind in its connection.
	largeBlock = maxFrame
)

//nolint:gochecknoglobals // a pool is shared by nature
var (
	// largeOutputs have room for maxQueued, one more frame, and headers. A slow client holds two of them: one that is
	// being written, and one that is being filled.
	largeOutputs = buffers.Pool{Size: maxQueued + 2*maxFrame, Max: 64} // 6 MiB
	// smallOutputs have room for one TLS record. A connection borrows at most one, and only if no large buffer is free.
	smallOutputs = buffers.Pool{Size: 16 << 10, Max: math.MaxInt32}
)

// frameWriter is the output of a connection. conn.mu guards it, and must be held for the methods that append or encode.
type frameWriter struct {
	output    []byte // frames that were not written yet
	buffers   outputBuffers
	waiting   []*stream     // the queue of streams that wait for room in the output
	willFlush bool          // a goroutine is about to write the output
	writing   chan struct{} // a lock that is held while the output is written; taken before conn.mu

	encoder *hpack.Encoder
	encoded bytes.Buffer // the header block that encoder writes

	recentResets [64]uint32 // a ring buffer of the latest stream IDs for which RST_STREAM was sent
	resetsSent   int
	controlBytes int // how much of output consists of the frames from beginControl
}

// outputBuffers tracks the buffers behind frameWriter.output. Output is double-buffered: streams fill one buffer while
// the other is being written. Each is either the connection's own small buffer or borrowed from a pool.
type outputBuffers struct {
	spare       []byte  // the connection's own buffer that is not in use
	queued      *[]byte // borrowed for the queued output; nil if the output is in the connection's own buffer
	writing     *[]byte // borrowed for the write in progress
	isExhausted bool    // streams must wait for a write to finish, because no buffer has room for them
}

// appendSettings appends the first frames of a connection: SETTINGS, and a WINDOW_UPDATE that enlarges the connection
// window to connWindow. SETTINGS has two entries: the header size limit, and id with value, in which client and server
// differ.
func (c *conn) appendSettings(id uint16, value uint32) {
	c.output = appendFrameHeader(c.output, 2*settingSize, frameSettings, 0, 0)
	c.output = binary.BigEndian.AppendUint16(c.output, id)
	c.output = binary.BigEndian.AppendUint32(c.output, value)
	c.output = binary.BigEndian.AppendUint16(c.output, settingMaxHeaderBytes)
	c.output = binary.BigEndian.AppendUint32(c.output, uint32(c.limits.MaxHeaderBytes))

	c.appendWindowUpdate(0, connWindow-defaultWindow)
}

// beginControl appends the header of a frame that the peer can provoke, and that cannot wait for room in the output.
func (c *conn) beginControl(size int, kind frameType, flags uint8, stream uint32) {
	c.controlBytes += frameHeaderSize + size
	c.output = appendFrameHeader(c.output, size, kind, flags, stream)
}

func (c *conn) appendWindowUpdate(stream uint32, n int) {
	c.beginControl(windowUpdateSize, frameWindowUpdate, 0, stream)
	c.output = binary.BigEndian.AppendUint32(c.output, uint32(n))
}

func (c *conn) appendReset(stream uint32, code errorCode) {
	c.recentResets[c.resetsSent%len(c.recentResets)] = stream
	c.resetsSent++

	c.beginControl(resetSize, frameReset, 0, stream)
	c.output = binary.BigEndian.AppendUint32(c.output, uint32(code))
}

// appendGoAway appends a GOAWAY. last is the highest ID among the peer's streams that this side processes.
func (c *conn) appendGoAway(last uint32, code errorCode, text string) {
	c.output = appendFrameHeader(c.output, minGoAwaySize+len(text), frameGoAway, 0, 0)
	c.output = binary.BigEndian.AppendUint32(c.output, last)
	c.output = binary.BigEndian.AppendUint32(c.output, uint32(code))
	c.output = append(c.output, text...)
}

// encodeField adds a field to the header block in c.encoded. It keeps two kinds of fields out of HPACK's dynamic table:
// credentials, which compression could leak, and values that differ each time, which would only evict useful entries.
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
	defer c.resetEncoded()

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
		c.output = appendFrameHeader(c.output, len(part), kind, flags, stream)
		c.output = append(c.output, part...)
		if len(block) == 0 {
			return
		}

		kind = frameContinuation
		flags = 0
	}
}

// resetEncoded prepares for the next header block. After a large one, it replaces the encoder, which would keep a
// buffer for its largest field. The new encoder's dynamic table is empty. That is safe, because indexes count from the
// newest entry, so it never refers to the older ones that the peer still has (RFC 7541 section 2.3.3).
func (c *conn) resetEncoded() {
	if c.encoded.Len() <= largeBlock {
		c.encoded.Reset()
		return
	}

	size := c.encoder.MaxDynamicTableSize()
	c.encoded = bytes.Buffer{}
	c.encoder = hpack.NewEncoder(&c.encoded)
	c.encoder.SetMaxDynamicTableSizeLimit(size)
}

// growOutput makes room for a DATA frame with up to n bytes, and returns how many bytes fit. If it returns 0, the
// stream must wait for a write to finish.
func (c *conn) growOutput(n int) int {
	b := &c.buffers
	if len(c.output) >= maxQueued {
		return 0
	}
	if len(c.output)+frameHeaderSize+n <= max(cap(c.output), maxOwnOutput) {
		return n
	}

	// Borrow a larger buffer. If no large one is free, a small one will do for a part of the data.
	if b.queued == nil {
		b.queued = largeOutputs.Get()
		room := smallOutputs.Size - len(c.output) - frameHeaderSize
		if b.queued == nil && b.writing == nil && room > 0 {
			b.queued = smallOutputs.Get()
			n = min(n, room)
		}
		if b.queued != nil {
			b.spare = c.output
			c.output = append((*b.queued)[:0], c.output...)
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

// writeOutput writes the output that is queued now, but not what is added meanwhile. It records an error in c.err.
// After an error, the next read fails as well.
func (c *conn) writeOutput() {
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	c.mu.Lock()
	defer c.mu.Unlock()

	if len(c.output) == 0 || c.err != nil {
		return
	}

	// Swap the buffers, so that streams can queue more frames during the write.
	frames := c.output
	b := &c.buffers
	c.output = b.spare[:0]
	c.controlBytes = 0
	b.spare = nil
	b.writing = b.queued
	b.queued = nil
	c.offerRoom()

	c.mu.Unlock()
	_, err := c.net.Write(frames)
	c.mu.Lock()

	// Keep the connection's own buffer for reuse, unless it has grown too large. Allow twice maxOwnOutput, because
	// append may have doubled its capacity.
	if b.writing == nil && cap(frames) <= 2*maxOwnOutput {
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

// flushSoon starts a goroutine that writes the output, unless one is already about to. That goroutine yields first, so
// that other streams can add their frames, and one system call writes them all. conn.mu must be held.
func (c *conn) flushSoon() {
	if len(c.output) > 0 && !c.willFlush {
		c.willFlush = true
		go func() {
			runtime.Gosched()
			_ = c.flush() // after an error, the next read fails as well
		}()
	}
}

// unlockAndFlush releases conn.mu and gets the output written. If the connection has several streams, it uses flushSoon
// to batch their frames. Otherwise, it writes on the calling goroutine.
func (c *conn) unlockAndFlush() {
	if len(c.streams) > 1 {
		c.flushSoon()
		c.mu.Unlock()
		return
	}
	c.mu.Unlock()

	// Use writeOutput, not flush. flush loops until the output is empty, so if another stream began a large download
	// now, this goroutine would be stuck writing it (see TestStreamDoesNotWriteForLaterOnes).
	c.writeOutput()
}

// offerRoom wakes the first stream that waits for room in the output buffer, if there is room. Waking all of them would
// waste CPU time, because one large body is enough to fill the buffer again. While outputBuffers.isExhausted is set, it
// does nothing, and writeOutput calls it again after the write. conn.mu must be held.
func (c *conn) offerRoom() {
	if len(c.waiting) > 0 && len(c.output) < maxQueued && !c.buffers.isExhausted {
		wake(c.waiting[0].writable)
	}
}

// startWaiting adds the stream to the queue of streams that wait for room in the output buffer. A stream that is
// already queued keeps its position, because it may have been woken only to find that another stream took the room (see
// TestStreamsTakeTurns). conn.mu must be held.
func (s *stream) startWaiting() {
	if !s.waitsForRoom {
		s.waitsForRoom = true
		s.conn.waiting = append(s.conn.waiting, s)
	}
}

// stopWaiting removes the stream from the queue for room in the output buffer, if it is queued, and wakes the next
// stream. conn.mu must be held.
func (s *stream) stopWaiting() {
	if !s.waitsForRoom {
		return
	}

	c := s.conn
	s.waitsForRoom = false
	c.waiting = slices.DeleteFunc(c.waiting, func(other *stream) bool { return other == s })
	c.offerRoom()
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
