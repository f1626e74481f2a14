package h2

import (
	"maps"
	"net/netip"
	"time"

	"github.com/valyala/fasthttp"
)

// Frames that may have no other purpose than to cause work count as a fault, or as a part of one. With too many faults, the
// connection ends. Ordinary clients stay far below.
//
// A proxy sends the requests of many clients over one connection, which must not end because of one of them. There, the faults in a
// stream count for the client that has sent the request. With too many, only the requests of this client are rejected.
const (
	maxFaults       = 2000
	faultsPerSecond = 200 // that no longer count

	resetFault    = 1.0 // a stream that the client or the server resets
	settingsFault = 5.0
	priorityFault = 0.1  // also of unknown frames
	emptyFault    = 0.2  // DATA without data
	pingFault     = 0.01 // also of a small WINDOW_UPDATE
	fragmentFault = 100  // a small part of a header block

	// minWindowUpdate is from how many bytes on a WINDOW_UPDATE is no fault. Clients written in Go send one for every 4 KiB that they
	// read. It needs no other limit, because a window that grows by more than what was sent soon becomes too large.
	minWindowUpdate = 4 << 10

	smallFragment  = 1 << 10
	maxHeaderBlock = 64 << 10 // compressed
	maxOutput      = 1 << 20  // that the client does not read

	// maxSenders is how many clients behind a proxy are remembered for a connection. The faults of others do not count.
	maxSenders = 1000
)

// faults counts the faults of a client.
type faults struct {
	count float64
	at    time.Time
}

// add returns an error if the client has caused too many faults. A second without new ones is always enough.
func (f *faults) add(n float64) error {
	now := time.Now()
	f.count = max(f.count-now.Sub(f.at).Seconds()*faultsPerSecond, 0) + n
	f.count = min(f.count, maxFaults+faultsPerSecond)
	f.at = now
	if f.count > maxFaults {
		return connError{enhanceYourCalm, "too many frames that only cause work"}
	}
	return nil
}

// sender is a client whose requests arrive over a connection.
type sender struct {
	addr    netip.Addr
	faults  faults // only the goroutine that reads uses them
	running int    // requests without a complete response; one that was reset counts until its handler notices; guarded by conn.mu
}

// isBlocked reports whether the client may send no further request now.
func (s *sender) isBlocked() bool {
	return s.running >= maxStreams || s.faults.count > maxFaults && s.faults.add(0) != nil
}

// senderOf returns the client that has sent a request.
func (c *conn) senderOf(h *fasthttp.RequestHeader) *sender {
	var addr netip.Addr
	if c.server.ClientOf != nil {
		addr = c.server.ClientOf(c.net, h)
	}
	if !addr.IsValid() {
		return &c.opener
	}
	if c.proxied == nil {
		c.proxied = map[netip.Addr]*sender{}
	}
	if c.fields.isTooLarge() { // a part of the header is missing, so the address can be that of somebody else
		return new(sender)
	}
	if known := c.proxied[addr]; known != nil {
		return known
	}
	if len(c.proxied) >= maxSenders {
		c.mu.Lock()
		maps.DeleteFunc(c.proxied, func(_ netip.Addr, s *sender) bool {
			return s.running == 0 && s.faults.add(0) == nil && s.faults.count == 0
		})
		c.mu.Unlock()
	}
	s := &sender{addr: addr}
	if len(c.proxied) < maxSenders {
		c.proxied[addr] = s
	}
	return s
}

// addStreamFault counts a fault in a stream. s is nil if the stream has ended.
func (c *conn) addStreamFault(s *stream, n float64) error {
	if c.proxied == nil {
		return c.addFault(n)
	}
	if s != nil {
		_ = s.sender.faults.add(n) // isBlocked looks at them
	}
	return nil
}
