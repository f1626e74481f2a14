package h2

import (
	"maps"
	"net/netip"
	"time"

	"github.com/valyala/fasthttp"
)

// Flood protection (RFC 9113 section 10.5). As in HAProxy, a frame that may have no other purpose than to cause work
// counts as a "glitch", or as a fraction of one. Glitches fill a leaky bucket. If the bucket overflows, the connection
// is closed with ENHANCE_YOUR_CALM. Ordinary clients stay far below the limit.
//
// A proxy sends the requests of many clients over one connection, and one abusive client must not get it closed for
// all. So on such a connection, each client has its own bucket for the glitches of its streams, and an overflow only
// rejects that client's requests.
//
// A server's control frames count in the same way, and its other frames like PINGs, see [Client.checkFlood].
const (
	maxGlitches       = 2000 // capacity of the bucket
	glitchesPerSecond = 200  // rate at which the bucket drains

	resetGlitches    = 1.0 // a stream that either side resets (Rapid Reset, MadeYouReset)
	settingsGlitches = 5.0
	priorityGlitches = 0.1  // PRIORITY, or an unknown frame
	emptyGlitches    = 0.2  // DATA without data
	pingGlitches     = 0.01 // PING, or a WINDOW_UPDATE below minWindowUpdate
	fragmentGlitches = 100  // a part of a header block below minFragment (CONTINUATION flood)

	// minWindowUpdate is the size in bytes below which a WINDOW_UPDATE counts as a glitch. Clients written in Go grant
	// this much at a time. A flood of larger updates stops itself, because the window soon exceeds the protocol's
	// maximum, which is an error.
	minWindowUpdate = 4 << 10
	// minFragment is the size in bytes below which a part of a header block counts as a glitch, unless it is the last.
	minFragment = 1 << 10

	// maxHeaderBlock limits a compressed header block in bytes, unless [Limits.MaxHeaderBytes] needs more.
	maxHeaderBlock = 64 << 10
	// maxControlBytes is how many bytes of control frames may queue up before the connection is closed. It stops a
	// peer that provokes them without reading, as in a PING flood. No budget counts them, so it is small, but it
	// still has room for the resets of maxGlitches streams.
	maxControlBytes = 32 << 10
	// maxProxyControlBytes replaces maxControlBytes for a proxy, whose clients can cause any number of resets.
	maxProxyControlBytes = 1 << 20
	// maxProxiedClients is how many clients behind a proxy one connection tracks. Glitches of further clients are not
	// counted.
	maxProxiedClients = 1000
)

// floodGuard is the leaky bucket of glitches for one client on one connection. It also counts the client's running
// handlers.
type floodGuard struct {
	addr      netip.Addr
	glitches  float64 // only the reader goroutine uses glitches and updatedAt
	updatedAt time.Time
	running   int // running handlers, even if their streams were reset; guarded by conn.mu
}

// add drains the bucket for the time that has passed, and then adds n glitches, which can be 0. It returns an error if
// the bucket overflows. The level is capped, so one second without glitches always clears the error.
func (g *floodGuard) add(n float64) error {
	now := time.Now()
	left := max(g.glitches-now.Sub(g.updatedAt).Seconds()*glitchesPerSecond, 0)
	g.glitches = min(left+n, maxGlitches+glitchesPerSecond)
	g.updatedAt = now

	if g.glitches > maxGlitches {
		return connError{enhanceYourCalm, "frame flood detected"}
	}
	return nil
}

// isBlocked reports whether the client's next request must be rejected, because it has too many running handlers or too
// many glitches.
func (g *floodGuard) isBlocked() bool {
	if g.running >= maxStreams {
		return true
	}

	// The count may be outdated, so drain the bucket before blocking the client.
	return g.glitches > maxGlitches && g.add(0) != nil
}

// errNotReading closes a connection on which more than maxControlBytes have queued up.
var errNotReading error = connError{enhanceYourCalm, "the peer is not reading the answers to its frames"}

// controlGlitches returns the glitches for a control frame that [conn.onControl] has accepted, and 0 for other frames.
func controlGlitches(f *frame) float64 {
	switch {
	case f.kind == frameSettings && !f.has(flagAck):
		return settingsGlitches
	case f.kind == framePing && !f.has(flagAck),
		f.kind == frameWindowUpdate && uint31(f.payload) < minWindowUpdate:
		return pingGlitches
	case f.kind == framePriority, f.kind > frameContinuation:
		return priorityGlitches
	}
	return 0
}

// addControlGlitches counts the glitches for a client's control frame. It returns a connection error if the peer has
// caused too many.
func (c *serverConn) addControlGlitches(f *frame) error {
	if n := controlGlitches(f); n > 0 {
		return c.direct.add(n)
	}
	return nil
}

// checkFlood returns a connection error if the server does not read the answers to its frames, or if f is one too many
// of the frames that carry no part of a response body. conn.mu must be held.
//
// Sending a request or a part of its body empties the bucket, because a busy server answers those at any rate. For
// example, gRPC sends a PING and a WINDOW_UPDATE for each round trip in which it receives data.
func (c *Client) checkFlood(f *frame) error {
	progress := int64(c.lastLocalStream) + c.sentBytes.Load()

	switch {
	case c.controlBytes > maxControlBytes:
		return errNotReading
	case progress != c.lastProgress:
		c.lastProgress = progress
		c.guard = floodGuard{}
		return nil
	case f.kind == frameData && len(f.payload) > 0 && c.streams[f.stream] != nil:
		return nil
	}
	return c.guard.add(max(controlGlitches(f), pingGlitches))
}

// addStreamGlitches counts n glitches against the client of a stream. s is nil if the stream is closed. It only returns
// a connection error if the peer is not a proxy.
func (c *serverConn) addStreamGlitches(s *stream, n float64) error {
	if c.proxied == nil {
		return c.direct.add(n)
	}

	if s != nil {
		_ = s.owner.(*Stream).guard.add(n) // the connection stays open, and isBlocked rejects the next requests
	}
	return nil
}

// guardOf returns the floodGuard for the client that has sent a request: the connection's own, or, if the peer is a
// trusted proxy, the one for the forwarded client address.
func (c *serverConn) guardOf(h *fasthttp.RequestHeader) *floodGuard {
	var addr netip.Addr
	if c.server.ClientOf != nil {
		addr = c.server.ClientOf(c.net, h)
	}
	if !addr.IsValid() {
		return &c.direct
	}

	if c.proxied == nil {
		c.proxied = map[netip.Addr]*floodGuard{}
	}
	// An oversized header was truncated, so the X-Forwarded-For that the proxy added may be missing, and addr may be
	// forged. Use a throwaway guard, so that no other client gets the blame.
	if c.fields.isTooLarge() {
		return new(floodGuard)
	}

	if known := c.proxied[addr]; known != nil {
		return known
	}

	// If the table is full, evict the clients that have neither running handlers nor glitches.
	if len(c.proxied) >= maxProxiedClients {
		c.mu.Lock()
		maps.DeleteFunc(c.proxied, func(_ netip.Addr, g *floodGuard) bool {
			return g.running == 0 && g.add(0) == nil && g.glitches == 0
		})
		c.mu.Unlock()
	}

	g := &floodGuard{addr: addr}
	if len(c.proxied) < maxProxiedClients {
		c.proxied[addr] = g
	}
	return g
}
