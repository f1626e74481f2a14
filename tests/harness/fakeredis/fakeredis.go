// Package fakeredis is a Redis for tests in virtual time, with a network that can fail.
package fakeredis

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Server is a Redis for tests that run in a bubble of [synctest.Test]. It uses no network, and
// it follows the bubble's clock, so that no check is late unless the test wants it to be.
type Server struct {
	*miniredis.Miniredis
	*state
	requests atomic.Pointer[Fault]
	replies  atomic.Pointer[Fault]
}

// state is shared by all links to a server.
type state struct {
	failed  bool // whether it has ever failed
	mu      sync.Mutex
	refuses bool
	clock   atomic.Int64 // offset from the bubble's clock, in nanoseconds
	lag     atomic.Int64 // of the clients, in nanoseconds
	scripts atomic.Int64
	clients []*redisclient.Client
}

// RedialInterval is how long a goroutine of the Redis client may outlive the client after a refused
// connection. A bubble must not end before.
const RedialInterval = time.Second

// Fault changes what a connection transmits. It may block. If it returns false, the connection
// breaks after the returned bytes.
type Fault func(b []byte) (transmitted []byte, open bool)

// New starts a server until the test ends. Its clock starts at 2027-01-15 08:00 UTC.
func New(tb testing.TB) *Server {
	r := &Server{Miniredis: miniredis.NewMiniRedis(), state: &state{}}
	// The clock of a bubble starts in 2000, before the epoch of redis_rate.
	start := time.Date(2027, 1, 15, 8, 0, 0, 0, time.UTC)
	r.StepClock(time.Until(start).Round(time.Microsecond))

	tb.Cleanup(func() {
		for _, client := range r.clients {
			client.Close()
		}
		r.stop()
		if r.failed {
			time.Sleep(RedialInterval) // goroutines of the client and of faults end meanwhile
		}
	})
	return r
}

// Link returns the same server behind a network of its own, which has its own faults.
func (r *Server) Link() *Server { return &Server{Miniredis: r.Miniredis, state: r.state} }

// Scripts returns how many scripts clients have sent.
func (r *Server) Scripts() int { return int(r.scripts.Load()) }

// Connect returns the client of a node. It is closed with the test. See [NewClient] for its settings.
func (r *Server) Connect(password secret.String) *redisclient.Client {
	client := newClient(password, r.dial, r.currentLag)
	r.clients = append(r.clients, client)
	return client
}

// NewClient returns the client of a node that connects with dial. It has the default timeout of 50 ms, and the key
// prefix "rate:test".
func NewClient(password secret.String, dial redisclient.DialFunc) *redisclient.Client {
	return newClient(password, dial, nil)
}

func newClient(password secret.String, dial redisclient.DialFunc, lag redisclient.LagFunc) *redisclient.Client {
	cfg := redisclient.DefaultConfig()
	cfg.Addrs = []string{"redis.test:6379"}
	cfg.Password = password
	cfg.KeyPrefix = "rate:test" // redis_rate can read these keys
	client, err := redisclient.New(cfg, dial, lag)
	if err != nil {
		panic(err)
	}
	return client
}

// Client returns a client of the server that is closed with the test.
func (r *Server) Client(tb testing.TB) *redis.Client {
	client := redis.NewClient(&redis.Options{
		Dialer:                   r.dial,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})
	tb.Cleanup(func() { client.Close() })
	return client
}

// Now returns the time of the server.
func (r *Server) Now() time.Time { return time.Now().Add(time.Duration(r.clock.Load())) }

// StepClock sets the clock of the server forward, or back.
func (r *Server) StepClock(d time.Duration) { r.clock.Add(int64(d)) }

// Kill breaks all connections and refuses new ones. The data is lost.
func (r *Server) Kill() {
	r.failed = true
	r.stop()
	r.FlushAll()
}

func (r *Server) stop() {
	r.Refuse(true)
	Stop(r.Miniredis)
}

// Refuse sets whether new connections are refused.
func (r *Server) Refuse(refuses bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refuses = refuses
}

// Start restarts the server after Kill.
func (r *Server) Start() { r.Refuse(false) }

// Requests applies a fault to everything that clients send; nil ends it.
func (r *Server) Requests(f Fault) { r.setFault(&r.requests, f) }

// Replies applies a fault to everything that clients receive; nil ends it.
func (r *Server) Replies(f Fault) { r.setFault(&r.replies, f) }

func (r *Server) setFault(to *atomic.Pointer[Fault], f Fault) {
	r.failed = true
	if f == nil {
		to.Store(nil)
		return
	}
	to.Store(&f)
}

// HoldReplies delays all replies until release is called, which may be repeated.
func (r *Server) HoldReplies() (release func()) {
	released := make(chan struct{})
	r.Replies(func(b []byte) ([]byte, bool) {
		<-released
		return b, true
	})
	return sync.OnceFunc(func() {
		r.Replies(nil)
		close(released)
	})
}

// SetLag plays nodes that are short of CPU: they read each reply this late, and know that it is their own lag.
// Unlike with [Delay], the delays of several replies overlap.
func (r *Server) SetLag(lag time.Duration) {
	r.failed = true
	r.lag.Store(int64(lag))
}

func (r *Server) currentLag() time.Duration { return time.Duration(r.lag.Load()) }

// Delay returns a [Fault] that delays all data.
func Delay(d time.Duration) Fault {
	return func(b []byte) ([]byte, bool) {
		time.Sleep(d)
		return b, true
	}
}

// Lose is a [Fault] that drops all data.
func Lose([]byte) ([]byte, bool) { return nil, true }

func (r *Server) dial(context.Context, string, string) (net.Conn, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.refuses {
		return nil, errors.New("connection refused")
	}

	server, err := r.Dial()
	if err != nil {
		return nil, err
	}

	client, relay := net.Pipe()
	go transmit(server, relay, &r.requests, func(b []byte, _ time.Time) {
		r.scripts.Add(int64(bytes.Count(b, []byte("evalsha"))))
		r.SetTime(r.Now())
	})
	go transmit(relay, server, &r.replies, func(_ []byte, sentAt time.Time) {
		time.Sleep(time.Until(sentAt.Add(r.currentLag())))
	})
	return client, nil
}

// WithFaults runs a test whose Redis fails in a bubble. The bubble has a separate process, because
// clients that wait for a free connection share their timers, and a timer belongs to one bubble.
func WithFaults(t *testing.T, test func(*testing.T)) {
	t.Helper()
	t.Parallel()
	if os.Getenv("FAKEREDIS_TEST") == t.Name() {
		synctest.Test(t, test)
		return
	}

	name := "^" + strings.ReplaceAll(t.Name(), "/", "$/^") + "$"
	process := exec.CommandContext(t.Context(), os.Args[0], "-test.run", name, "-test.v", "-test.timeout", "5m")
	process.Env = append(os.Environ(), "FAKEREDIS_TEST="+t.Name())
	out, err := process.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
		t.Errorf("%v\n%s", err, out)
	}
}

// transmit copies from one connection to the other. Like a network it buffers data while the
// receiver is busy.
func transmit(to, from net.Conn, fault *atomic.Pointer[Fault], before func(b []byte, sentAt time.Time)) {
	type chunk struct {
		data   []byte
		sentAt time.Time
	}
	queue := make(chan chunk, 1<<12)
	go func() {
		defer close(queue)
		buf := make([]byte, 1<<16) // a client writes less at a time
		for {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			queue <- chunk{data: bytes.Clone(buf[:n]), sentAt: time.Now()}
		}
	}()

	for next := range queue {
		b := next.data
		open := true
		if f := fault.Load(); f != nil {
			b, open = (*f)(b)
		}
		before(b, next.sentAt)
		if _, err := to.Write(b); err != nil || !open {
			break
		}
	}

	to.Close()
	from.Close()
	for range queue { // until the other goroutine has ended
	}
}

// FailScripts is a [Fault] for replies, as from a proxy that gives up on a call which Redis has run. It replaces each
// reply that is an array with an error.
func FailScripts(b []byte) ([]byte, bool) {
	if !bytes.HasPrefix(b, []byte("*")) {
		return b, true
	}

	replies := 1 + bytes.Count(b, []byte("\r\n*"))
	return bytes.Repeat([]byte("-ERR upstream failure\r\n"), replies), true
}
