package h2

import (
	"encoding/binary"
	"slices"

	"github.com/valyala/fasthttp"
)

// headerBlock are the fields of a request, of a response, or of trailers. They can come in several frames.
type headerBlock struct {
	stream    uint32 // 0: none is incomplete
	endStream bool
	size      int // compressed
	ctx       *fasthttp.RequestCtx
}

// onHeaders begins a header block.
func (c *conn) onHeaders(f *frame) error {
	if f.stream%2 == 0 {
		return connError{protocolError, "clients must use odd numbers for streams"}
	}
	if err := f.removePadding(); err != nil {
		return err
	}
	if f.has(flagPriority) {
		if len(f.payload) < 5 {
			return connError{frameSizeError, "HEADERS is too short"}
		}
		if binary.BigEndian.Uint32(f.payload)&maxStreamID == f.stream {
			return connError{protocolError, "a stream depends on itself"}
		}
		f.payload = f.payload[5:]
	}
	c.block = headerBlock{stream: f.stream, endStream: f.has(flagEndStream)}
	if err := c.beginBlock(); err != nil {
		return err
	}
	return c.readBlock(f)
}

// beginBlock finds out whether a header block of a client is a request or trailers.
func (c *conn) beginBlock() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.server == nil {
		c.response = responseFields{maxSize: c.MaxHeaderBytes, length: -1}
		return nil
	}
	if c.block.stream > c.lastStream {
		c.lastStream = c.block.stream
		c.block.ctx = contextPool.Get().(*fasthttp.RequestCtx)
		c.fields.reset(&c.block.ctx.Request.Header)
		return nil
	}
	c.fields.reset(nil)
	s := c.streams[c.block.stream]
	switch {
	case s == nil && (c.proxied != nil || slices.Contains(c.resets[:], c.block.stream)):
		// Trailers that the peer sent before it saw our RST_STREAM. Ignore them (RFC 9113 section 5.1).
		return nil
	case s == nil || s.bodyEnded:
		return connError{streamClosed, "HEADERS in a stream that has ended"}
	case !c.block.endStream:
		return connError{protocolError, "HEADERS in the middle of a body"}
	}
	return nil
}

func (c *conn) onContinuation(f *frame) error {
	if c.block.stream == 0 {
		return connError{protocolError, "CONTINUATION without HEADERS"}
	}
	return c.readBlock(f)
}

// maxBlock returns the size of the largest compressed header block. The limit for the fields in it is lower or equal, so that most
// large headers only end their stream.
func (c *conn) maxBlock() int { return max(maxHeaderBlock, c.MaxHeaderBytes+maxFrame) }

// readBlock decodes a part of a header block.
func (c *conn) readBlock(f *frame) error {
	c.block.size += len(f.payload)
	if c.block.size > c.maxBlock() {
		return connError{enhanceYourCalm, "a header block is too large"}
	}
	if _, err := c.decoder.Write(f.payload); err != nil {
		return connError{compressionError, err.Error()}
	}
	if !f.has(flagEndHeaders) {
		if len(f.payload) < smallFragment {
			return c.addFault(fragmentFault)
		}
		return nil
	}
	if err := c.decoder.Close(); err != nil {
		return connError{compressionError, err.Error()}
	}
	block := c.block
	c.block = headerBlock{}
	if c.server == nil {
		return c.receiveHeader(&block)
	}
	if !c.fields.finish() {
		return streamError{block.stream, protocolError}
	}
	if block.ctx == nil {
		return c.endBody(block.stream)
	}
	return c.openStream(&block)
}
