package admin

import (
	"encoding/json"
	"errors"
	"net/http"
	"sync"
	"time"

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
	done   chan struct{} // closed when the port closes

	mu          sync.Mutex     // guards the fields below
	subscribers map[string]int // by name
	message     []byte         // nil: not rendered yet
	changed     chan struct{}  // closed when message is outdated
}

func newBroadcaster(render func() status.View) *broadcaster {
	return &broadcaster{render: render, done: make(chan struct{}), changed: make(chan struct{}), subscribers: map[string]int{}}
}

// publish marks the current message as outdated.
func (b *broadcaster) publish() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.message = nil
	close(b.changed)
	b.changed = make(chan struct{})
}

// current returns the state as one event, and a channel that is closed when it is outdated.
func (b *broadcaster) current() (message []byte, changed <-chan struct{}, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.message == nil {
		state, err := json.Marshal(b.render())
		if err != nil {
			return nil, nil, err
		}
		b.message = append(append([]byte("data: "), state...), "\n\n"...)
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

// events responds to GET /events with the whole state after each change. It ends when the client disconnects or is too
// slow, when its session ends or its role changes, and when the port closes.
func (s *Server) events(w http.ResponseWriter, r *http.Request) {
	u := userOf(r)
	if !s.broadcaster.subscribe(u.Name) {
		w.Header().Set("Retry-After", "5")
		writeError(w, http.StatusServiceUnavailable, errors.New("too many pages are open on this node"))
		return
	}
	defer s.broadcaster.unsubscribe(u.Name)
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // otherwise nginx buffers the events
	if r.Method == http.MethodHead {
		return
	}
	out := http.NewResponseController(w)
	for s.auth.authenticate(r) == u {
		message, changed, err := s.broadcaster.current()
		if err != nil {
			s.opts.Log.Error().Err(err).Msg("cannot encode the state of the cluster")
			return
		}
		_ = out.SetWriteDeadline(time.Now().Add(sendTimeout)) // net/http supports it
		if _, err := w.Write(message); err != nil || out.Flush() != nil {
			return
		}
		select {
		case <-changed:
		case <-s.broadcaster.done:
			return
		case <-r.Context().Done():
			return
		}
	}
}
