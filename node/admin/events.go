package admin

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/sse"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
)

const (
	// maxSubscribers is how many pages one user can open on one node.
	maxSubscribers = 32
	// sendTimeout is how long a page may take to receive one event.
	sendTimeout = 5 * time.Second
)

// broadcaster sends the state of the cluster to all open pages. It renders each state once, and only if a page is open.
// It is safe for concurrent use.
type broadcaster struct {
	render func() status.View

	mu          sync.Mutex     // guards the fields below
	subscribers map[string]int // by name
	message     string         // JSON; empty: not rendered yet
	changed     chan struct{}  // closed when message is outdated
}

func newBroadcaster(render func() status.View) *broadcaster {
	return &broadcaster{render: render, changed: make(chan struct{}), subscribers: map[string]int{}}
}

// publish marks the current message as outdated.
func (b *broadcaster) publish() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.message = ""
	close(b.changed)
	b.changed = make(chan struct{})
}

// current returns the state as JSON, and a channel that is closed when it is outdated.
func (b *broadcaster) current() (message string, changed <-chan struct{}, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.message == "" {
		state, err := json.Marshal(b.render())
		if err != nil {
			return "", nil, err
		}
		b.message = string(state)
	}
	return b.message, b.changed, nil
}

// subscribe returns false if a user has too many open pages.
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
	if b.subscribers[name]--; b.subscribers[name] == 0 {
		delete(b.subscribers, name)
	}
}

// Publish sends the state to all open pages. It does not wait for them, and costs nothing if there are none.
func (s *Server) Publish() { s.broadcaster.publish() }

// events responds to GET /events with a stream of server-sent events.
func (s *Server) events(c fiber.Ctx) error {
	u := userOf(c)
	if !s.broadcaster.subscribe(u.Name) {
		c.Set(fiber.HeaderRetryAfter, "5")
		return fiber.NewError(fiber.StatusServiceUnavailable, "too many pages are open on this node")
	}
	connOf(c).afterResponse(func() { s.broadcaster.unsubscribe(u.Name) })

	if c.Method() == fiber.MethodHead {
		c.Set(fiber.HeaderContentType, fiber.MIMETextEventStream)
		return nil
	}

	// The stream runs in another goroutine, and fasthttp reuses the request as soon as a write fails.
	sent := credentialsOf(c).clone()
	stream := func(_ fiber.Ctx, stream *sse.Stream) error {
		return panics.Catch(&s.opts.Log, "", func() error { return s.sendStates(stream, u, sent) })
	}

	return sse.New(sse.Config{Handler: stream, DisableHeartbeat: true})(c) // there is a state every second
}

// sendStates sends the whole state after each change. It returns when the client disconnects or is too slow, when its
// session expires or its role changes, and when the port closes.
func (s *Server) sendStates(stream *sse.Stream, u user, sent credentials) error {
	for s.auth.authenticate(sent) == u {
		message, changed, err := s.broadcaster.current()
		if err != nil {
			s.opts.Log.Error().Err(err).Msg("cannot encode the state of the cluster")
			return err
		}

		// This replaces the deadline for the whole response.
		if err := sent.conn.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
			return err
		}
		if err := stream.Event(sse.Event{Data: message}); err != nil {
			return err
		}

		select {
		case <-changed:
		case <-s.port.closing.Done():
			return nil
		case <-stream.Context().Done():
			return nil
		}
	}

	return nil
}
