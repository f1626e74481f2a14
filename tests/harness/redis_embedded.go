package harness

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"

	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// embeddedRedis runs miniredis in the test process.
type embeddedRedis struct {
	redis    *Redis
	server   *miniredis.Miniredis
	scripts  atomic.Int64 // counts the scripts that it has run
	paused   sync.RWMutex // is locked for writing while it is paused
	isPaused bool
}

// startEmbeddedRedis runs miniredis in the test process.
func startEmbeddedRedis(tb testing.TB) *Redis {
	tb.Helper()
	r := newRedis(tb, testutil.Ports(tb, 1)[0])
	r.server = &embeddedRedis{redis: r, server: miniredis.NewMiniRedis()}
	r.Start()
	return r
}

func (e *embeddedRedis) start() {
	e.redis.tb.Helper()
	e.server.FlushAll()
	if err := e.server.StartAddr(e.redis.Addr); err != nil {
		e.redis.tb.Fatalf("cannot start the embedded Redis: %v", err)
	}

	// Redis runs the scripts that arrive during a pause in their order. Here each connection has a goroutine, so they
	// take turns: a channel serves its senders first in, first out.
	embedded := e.server.Server()
	turn := make(chan struct{}, 1)
	var hasTurn atomic.Pointer[server.Peer]
	embedded.SetPreHook(func(peer *server.Peer, command string, args ...string) (isHandled bool) {
		if !strings.HasPrefix(strings.ToLower(command), "eval") || hasTurn.Load() == peer {
			e.paused.RLock()
			defer e.paused.RUnlock()
			return false
		}

		turn <- struct{}{}
		hasTurn.Store(peer)
		e.scripts.Add(1)
		embedded.Dispatch(peer, append([]string{command}, args...)) // calls this hook again
		hasTurn.Store(nil)
		<-turn
		return true
	})
}

func (e *embeddedRedis) stop() {
	e.resume() // or Close would wait for the paused requests
	fakeredis.Stop(e.server)
	testutil.WaitUntilClosed(e.redis.tb, e.redis.Addr)
}

func (e *embeddedRedis) pause() {
	e.paused.Lock()
	e.isPaused = true
}

func (e *embeddedRedis) resume() {
	if e.isPaused {
		e.isPaused = false
		e.paused.Unlock()
	}
}
