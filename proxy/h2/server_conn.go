package h2

import (
	"errors"
	"io"
	"net/netip"
	"slices"

	"github.com/valyala/fasthttp"
)

// serverConn is the server's side of a connection.
type serverConn struct {
	*conn
	server *Server

	// Only the reader goroutine uses these.
	fields    requestFields
	request   *fasthttp.RequestCtx       // the request being decoded; nil for trailers
	unstarted []*Stream                  // streams whose handlers are not running yet
	direct    floodGuard                 // flood protection for the peer itself
	proxied   map[netip.Addr]*floodGuard // flood protection for the clients behind it; nil unless the peer is a proxy

	sentGracefulGoAway bool // guarded by mu
}

// serve reads and handles frames until an error occurs, which includes a timeout and the client closing the connection.
func (c *serverConn) serve() error {
	if err := c.readPreface(); err != nil {
		return err
	}
	defer c.startHandlers()

	for {
		if !c.in.hasFrame() {
			c.startHandlers()
		}

		f, err := c.readFrame()
		if err == nil {
			err = c.handle(&f)
		}
		if e, ok := errors.AsType[streamError](err); ok {
			s := c.reset(e.stream, e.code, e)
			err = c.addStreamGlitches(s, resetGlitches)
		}
		if err != nil {
			return err
		}

		c.mu.Lock()
		c.flushSoon()
		unread := c.controlBytes
		c.mu.Unlock()
		if unread > maxProxyControlBytes || (unread > maxControlBytes && c.proxied == nil) {
			return errNotReading
		}
	}
}

// readPreface reads the client's connection preface, and sends the server's (RFC 9113 section 3.4).
func (c *serverConn) readPreface() error {
	c.setReadTimeout()
	preface := make([]byte, len(Preface))
	if _, err := io.ReadFull(c.in.Reader, preface); err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.flushSoon()

	if string(preface) != Preface {
		return connError{protocolError, "invalid connection preface"}
	}
	return nil
}

// handle processes one frame from the client. Frames that do no useful work count toward the [floodGuard].
func (c *serverConn) handle(f *frame) error {
	switch f.kind {
	case frameHeaders, frameContinuation:
		return c.onHeaders(f)
	case frameData:
		isEmpty := len(f.payload) == 0 && !f.has(flagEndStream)
		s, err := c.onData(f)
		switch {
		case err == nil && s == nil:
			return streamError{f.stream, streamClosed}
		case err == nil && isEmpty:
			return c.addStreamGlitches(s, emptyGlitches)
		}
		return err
	case frameReset:
		s, err := c.onReset(f)
		if err != nil {
			return err
		}
		if c.server.OnReset != nil {
			c.server.OnReset(c.net)
		}
		return c.addStreamGlitches(s, resetGlitches)
	}

	if err := c.onControl(f); err != nil {
		return err
	}
	return c.addControlGlitches(f)
}

// onHeaders decodes a part of a request header or of trailers, and acts on the block once it is complete.
func (c *serverConn) onHeaders(f *frame) error {
	if f.kind == frameHeaders {
		if err := c.beginBlock(f); err != nil {
			return err
		}
	}
	if err := c.decodeHeaders(f); err != nil {
		return err
	}

	switch {
	case !f.has(flagEndHeaders) && len(f.payload) < minFragment:
		return c.direct.add(fragmentGlitches)
	case !f.has(flagEndHeaders):
		return nil
	case !c.fields.finish():
		return streamError{f.stream, protocolError}
	case c.request != nil:
		return c.openStream(f.stream)
	}

	// The block has trailers, which complete the request body.
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[f.stream]; s != nil {
		return s.endBody()
	}
	return nil
}

// beginBlock prepares c.fields for the header block that a HEADERS frame starts. A new stream ID starts a request, and
// an ID that was used before starts trailers.
func (c *serverConn) beginBlock(f *frame) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if f.stream > c.lastPeerStream {
		c.lastPeerStream = f.stream
		c.request = contextPool.Get().(*fasthttp.RequestCtx)
		c.fields.reset(&c.request.Request.Header)
		return nil
	}

	c.request = nil
	c.fields.reset(nil)
	switch s := c.streams[f.stream]; {
	case s == nil && (c.proxied != nil || slices.Contains(c.recentResets[:], f.stream)):
		// Trailers that the peer sent before it saw our RST_STREAM. Ignore them (RFC 9113 section 5.1).
	case s == nil || s.bodyEnded:
		return connError{streamClosed, "HEADERS on a closed stream"}
	case !f.has(flagEndStream):
		return connError{protocolError, "HEADERS in the middle of a body"}
	}
	return nil
}

// openStream accepts or rejects the request whose header was just decoded. startHandlers runs its handler later.
func (c *serverConn) openStream(id uint32) error {
	fields := &c.fields
	requestCtx := c.request

	// An idle connection must not keep the request in memory.
	c.request = nil
	fields.header = nil

	if c.in.block.endStream && fields.length > 0 {
		return streamError{id, protocolError}
	}

	s := &Stream{
		stream:          c.newStream(id),
		serverConn:      c,
		requestCtx:      requestCtx,
		guard:           c.guardOf(&requestCtx.Request.Header),
		isTooLarge:      fields.isTooLarge(),
		expectsContinue: fields.expectsContinue,
	}
	s.owner = s
	s.Client = s.guard.addr
	s.isResponse = true
	s.length = fields.length
	s.remaining = fields.length
	s.bodyEnded = c.in.block.endStream

	c.mu.Lock()
	defer c.mu.Unlock()

	s.isBlocked = s.guard.isBlocked()
	isPeerBlocked := s.isBlocked && c.proxied == nil // behind a proxy, the handler rejects the request instead
	isServerFull := c.server.MaxStreams != nil && int(c.server.streams.Load()) >= c.server.MaxStreams()
	if c.closing || isServerFull || len(c.streams) >= maxStreams || isPeerBlocked {
		return streamError{id, refusedStream}
	}

	c.addStream(&s.stream)
	c.server.streams.Add(1)
	s.guard.running++
	c.unstarted = append(c.unstarted, s)
	return nil
}

// startHandlers starts the handlers of new streams. It is called after all frames that have arrived were read, so a
// small body is usually complete when its handler starts. It prefers a goroutine that has run a handler before, because
// that goroutine's stack has already grown.
func (c *serverConn) startHandlers() {
	// Admit must not prefer a request that its client has reset in the meantime.
	c.unstarted = slices.DeleteFunc(c.unstarted, (*Stream).discardIfAborted)

	for _, s := range c.unstarted {
		if c.server.Admit != nil && !c.server.Admit(s) {
			s.Refuse()
			s.discard()
			continue
		}

		c.server.workers.Go(s)
	}
	clear(c.unstarted)
	c.unstarted = c.unstarted[:0]
}

// sendGracefulGoAway sends a GOAWAY with the highest possible stream ID, which asks the client to send further requests
// on another connection. Requests are still accepted until sendFinalGoAway, because some may be in flight (RFC 9113
// section 6.8).
func (c *serverConn) sendGracefulGoAway() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.sentGracefulGoAway {
		c.sentGracefulGoAway = true
		c.appendGoAway(maxStreamID, noError, "")
		c.flushSoon()
	}
}
