package h2

import "github.com/go-api-gateway-pro/gateway/internal/budget"

// Sizes of flow-control windows, in bytes (RFC 9113 section 5.2).
const (
	defaultWindow   = 64<<10 - 1 // initial size for streams and connections
	maxWindow       = 1<<31 - 1  // protocol maximum
	streamWindow    = 64 << 10   // initial receive window of a stream
	maxStreamWindow = 4 << 20    // largest receive window: 80 MB/s with a round trip of 50 ms
	connWindow      = 16 << 20   // large enough that streams do not block each other
)

// NewWindows returns a budget for [Limits.Windows]. It lets all flow-control windows together grow by maxBytes, of
// which one client can use a quarter. It has no metric, because no request is rejected when a window cannot grow.
func NewWindows(maxBytes int) *budget.Budget {
	return budget.New("http2_windows", budget.Quarter(maxBytes), nil)
}

// growWindow enlarges the stream's receive window if the reader keeps up with the incoming data, and if
// [Limits.Windows] has memory left. A peer can send only one window per round trip, so a small window would slow down a
// distant peer. conn.mu must be held.
func (s *stream) growWindow() {
	const growthFactor = 16
	extra := min(growthFactor*s.window, maxStreamWindow) - s.window
	windows := s.conn.limits.Windows
	if extra == 0 || !s.wasEmptied || windows == nil {
		return
	}
	if err := windows.Acquire(s.Client, extra); err != nil {
		return
	}

	s.window += extra
	s.consumed += extra // the next WINDOW_UPDATE grants the extra bytes
}

// releaseWindow returns the memory of a grown window to the budget. It must be called when the body is no longer read.
// conn.mu must be held.
func (s *stream) releaseWindow() {
	if s.window > streamWindow {
		s.conn.limits.Windows.Release(s.Client, s.window-streamWindow)
		s.window = streamWindow
	}
}
