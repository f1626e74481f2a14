package h2

import "github.com/go-api-gateway-pro/gateway/internal/budget"

const (
	streamWindow    = 64 << 10 // bytes of a body that may arrive before they are read
	maxStreamWindow = 4 << 20  // the same after it has grown: 80 MB/s with a round trip of 50 ms
	connWindow      = 16 << 20 // of all streams of a connection, which do not wait for each other

	maxWindows = 64 << 20 // see [NewWindows]
)

// NewWindows returns a value for [Limits.Windows]. It has no metric, because a window that cannot grow rejects nothing.
func NewWindows() *budget.Budget { return budget.New("http2_windows", budget.Quarter(maxWindows), nil) }

// growWindow makes the window larger if the body is read as fast as it arrives. Otherwise, a distant client could only send one small
// window in each round trip. The connection is locked.
func (s *stream) growWindow() {
	extra := min(16*s.window, maxStreamWindow) - s.window
	if extra == 0 || !s.wasEmptied || s.conn.Windows == nil || s.conn.Windows.Acquire(s.Client, extra) != nil {
		return
	}
	s.window += extra
	s.consumed += extra // the next WINDOW_UPDATE grants the extra bytes
}

// releaseWindow must be called when nothing is read any more. The connection is locked.
func (s *stream) releaseWindow() {
	if s.window > streamWindow {
		s.conn.Windows.Release(s.Client, s.window-streamWindow)
		s.window = streamWindow
	}
}
