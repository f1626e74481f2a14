package admin

import (
	"encoding/json"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
)

const (
	// maxSubscribers is how many event streams one user can have open on one node. Each open cluster page has one.
	maxSubscribers = 32
	// sendTimeout is how long a page may take to receive one event.
	sendTimeout = 5 * time.Second
)

// broadcaster provides the state of the cluster to all event streams; see [eventStream]. It encodes each state at most
// once, when the first stream asks for it. It is safe for concurrent use.
type broadcaster struct {
	render func() status.View

	mu          sync.Mutex     // guards the fields below
	subscribers map[string]int // the number of open pages, by user name
	message     []byte         // nil until the current state has been rendered
	changed     chan struct{}  // closed when message is outdated
}

func newBroadcaster(render func() status.View) *broadcaster {
	return &broadcaster{render: render, changed: make(chan struct{}), subscribers: map[string]int{}}
}

// publish discards the encoded state, and wakes all streams, so that they fetch and send the new state.
func (b *broadcaster) publish() {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.message = nil
	close(b.changed)
	b.changed = make(chan struct{})
}

// current returns the state of the cluster as one server-sent event, and a channel that is closed when there is a newer
// state.
func (b *broadcaster) current() (message []byte, changed <-chan struct{}, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.message == nil {
		state, err := json.Marshal(b.render())
		if err != nil {
			return nil, nil, err
		}
		b.message = slices.Concat([]byte("data: "), state, []byte("\n\n"))
	}

	return b.message, b.changed, nil
}

// subscribe counts one more open page for the named user. It returns false if the user already has too many.
func (b *broadcaster) subscribe(name string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.subscribers[name] >= maxSubscribers {
		return false
	}
	b.subscribers[name]++
	return true
}

func (b *broadcaster) unsubscribe(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.subscribers[name]--
	if b.subscribers[name] == 0 {
		delete(b.subscribers, name)
	}
}

// Publish makes all open cluster pages receive the current state. It does not wait for them, and costs almost nothing
// if no page is open.
func (s *Server) Publish() { s.broadcaster.publish() }

// events responds to GET /events with a stream of server-sent events.
func (s *Server) events(c fiber.Ctx) error {
	u := userOf(c)
	if !s.broadcaster.subscribe(u.Name) {
		c.Set(fiber.HeaderRetryAfter, "5")
		return fiber.NewError(fiber.StatusServiceUnavailable, "too many pages are open on this node")
	}
	defer s.broadcaster.unsubscribe(u.Name)

	c.Set(fiber.HeaderContentType, fiber.MIMETextEventStream)
	c.Set("X-Accel-Buffering", "no") // otherwise nginx buffers the events

	return s.sendNow(c, c.SendStream(&eventStream{server: s, user: u, sent: credentialsOf(c)}))
}

// eventStream is the body of GET /events. It sends the whole state after each change. The stream is closed when the
// client disconnects or is too slow, when its session expires or its role changes, and when the port closes.
//
// All streams share one encoded copy of the state. Fiber's sse middleware is not used, because it would keep several
// copies for each client that does not read; see TestUnreadStreamsShareTheState.
type eventStream struct {
	server *Server
	user   user
	sent   credentials // checked again before each event

	unread  []byte          // the rest of the current event
	changed <-chan struct{} // closed when there is a newer state; nil before the first event
}

// Read implements [io.Reader].
func (e *eventStream) Read(to []byte) (int, error) {
	if len(e.unread) == 0 {
		if err := panics.Catch(&e.server.opts.Log, "", e.nextEvent); err != nil {
			return 0, err
		}
	}

	n := copy(to, e.unread)
	e.unread = e.unread[n:]

	return n, nil
}

// nextEvent waits for a new state, and puts it into e.unread. It returns [io.EOF] if the stream should be closed.
func (e *eventStream) nextEvent() (err error) {
	s := e.server

	if e.changed != nil {
		select {
		case <-e.changed:
		case <-s.port.closing.Done():
			return io.EOF
		case <-e.sent.conn.ctx.Done():
			return io.EOF
		}
	}

	// Renew the write deadline even if the stream is about to be closed, because closing it writes the last chunk.
	isSameUser := s.auth.authenticate(e.sent) == e.user
	e.sent.conn.allowWriteFor(sendTimeout)
	if !isSameUser {
		return io.EOF
	}

	e.unread, e.changed, err = s.broadcaster.current()
	if err != nil {
		s.opts.Log.Error().Err(err).Msg("cannot encode the state of the cluster")
	}

	return err
}
