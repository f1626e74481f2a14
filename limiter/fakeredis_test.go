package limiter

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// FakeRedis connects limiters to a server in virtual time.
type FakeRedis struct{ *fakeredis.Server }

// NewFakeRedis starts a server that runs until the test ends.
func NewFakeRedis(tb testing.TB) *FakeRedis { return &FakeRedis{fakeredis.New(tb)} }

// Link returns the same server behind a separate network link.
func (r *FakeRedis) Link() *FakeRedis { return &FakeRedis{r.Server.Link()} }

// Use connects a limiter to the server.
func (r *FakeRedis) Use(o *Options) { o.Redis = r.Connect("") }

// loseRedis opens the breaker, as failed calls do.
func loseRedis(l *Limiter) {
	for range redisclient.FailuresToOpen {
		l.health.Report(errors.New("connection refused"))
	}
}

// wait advances the fake clock and lets the limiters finish their background work.
func wait(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}
