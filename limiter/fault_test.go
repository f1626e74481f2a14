package limiter

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	promtest "github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func writes(l *Limiter) float64 { return promtest.ToFloat64(l.metrics.writes) }

// Whatever is wrong with Redis, a check takes no longer than the timeout and the local bucket decides.
// After a few failures, checks do not wait for Redis at all.
func TestFaults(t *testing.T) {
	t.Parallel()
	f := func(name string, dial redisclient.DialFunc) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) { checkFault(t, dial) })
		})
	}

	const (
		staysOpen  = false
		thenCloses = true
	)
	serve := func(reply string, closes bool) redisclient.DialFunc {
		return func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go func() {
				_, _ = server.Read(make([]byte, 64))
				go func() { _, _ = io.Copy(io.Discard, server) }()
				_, _ = io.WriteString(server, reply)
				if closes {
					server.Close()
				}
			}()
			return client, nil
		}
	}

	f("refused", func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("connection refused")
	})
	f("no response", serve("", staysOpen))
	f("closing", serve("", thenCloses))
	f("mid reply", serve("*4\r\n:1\r\n", thenCloses))
	f("huge array", serve("*100000000000\r\n", staysOpen))
	f("impossible array", serve("*9223372036854775807\r\n", staysOpen))
	f("huge string", serve("$100000000000\r\n", staysOpen))
	f("garbage", serve(strings.Repeat("no redis here\r\n", 100), staysOpen))
	f("blackholed", func(ctx context.Context, _, _ string) (net.Conn, error) { // no response to a dial either
		<-ctx.Done()
		return nil, ctx.Err()
	})
}

func checkFault(t *testing.T, dial redisclient.DialFunc) {
	t.Helper()
	// After Close, go-redis finishes its current dial, and then sleeps once more.
	t.Cleanup(func() { time.Sleep(2 * fakeredis.RedialInterval) })
	l := newTest(t, func(o *Options) {
		o.Redis = fakeredis.NewClient("", dial)
		t.Cleanup(func() { o.Redis.Close() })
		o.Size = func() int { return 2 }
	})
	b := []Bucket{{Limit: perSecond("r", ScopeUser, 1, 20), Key: "ann"}}
	passed := 0
	for range 30 {
		d := l.Check(t.Context(), b, nil)
		if d.Source != SourceLocal || d.Took > l.redis.Timeout {
			t.Errorf("got %+v, want a local decision within the timeout", d)
		}
		if d.Allowed {
			passed++
		}
		time.Sleep(10 * time.Millisecond) // failures at the same moment count once
	}
	if passed != 10 {
		t.Errorf("admitted %d, want 10: half of the burst", passed)
	}
	if l.Mode() != ModeLocal {
		t.Errorf("mode is %s, want local", l.Mode())
	}
	before := writes(l)
	start := time.Now()
	admitted(t, l, 1000, b...)
	if took := time.Since(start); took > 0 {
		t.Errorf("1000 checks with the breaker open took %s", took)
	}
	if after := writes(l); after-before > 20 { // a probe may have run
		t.Errorf("sent %v pipelines with the breaker open", after-before)
	}
}

// If a reply is lost, the request is charged once at most, and the limiter connects again.
func TestLostRepliesChargeOnceAndRedisReturns(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		logged := &testutil.Buffer{}
		l := newTest(t, func(o *Options) {
			s.Use(o)
			o.Log = zerolog.New(logged)
			o.Rand = func() float64 { return 0 }
		})
		b := []Bucket{{Limit: perSecond("r", ScopeUser, 1, 100), Key: "ann"}}
		b[0].Limit.Strict = true // each check needs Redis
		if d := l.Check(t.Context(), b, nil); d.Source != SourceRedis || d.Remaining != 99 {
			t.Fatalf("got %+v, want 99 left by redis", d)
		}
		s.Replies(fakeredis.Lose)
		for range redisclient.FailuresToOpen {
			if d := l.Check(t.Context(), b, nil); !d.Allowed || d.Source != SourceLocal {
				t.Errorf("got %+v, want allowed locally", d)
			}
		}
		if l.Mode() != ModeLocal {
			t.Fatal("the breaker is closed after five lost replies")
		}
		s.Replies(nil)
		wait(time.Second)
		d := l.Check(t.Context(), b, nil)
		if want := 99 - redisclient.FailuresToOpen - 1; d.Source != SourceRedis || d.Remaining < want {
			t.Errorf("got %+v, want at least %d left: one charge for each lost reply", d, want)
		}
		for _, want := range []string{
			"limiter: redis unavailable, using local limits",
			"limiter: redis available again",
		} {
			if n := logged.Count(want); n != 1 {
				t.Errorf("logged %q %d times, want once:\n%s", want, n, logged.String())
			}
		}
	})
}

// On a busy machine, many replies are late. Redis still counts as available, and charges each request once.
func TestLateRepliesDoNotEndUseOfRedis(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		l := newTest(t, s.Use)
		b := Bucket{Limit: perSecond("r", ScopeUser, 1, 100), Key: "ann"}
		b.Limit.Strict = true // each check needs Redis
		admitted(t, l, 1, b)
		const checks = 60
		late := 0
		for i := range checks {
			s.Replies(nil)
			if i%3 == 0 {
				s.Replies(func(b []byte) ([]byte, bool) {
					time.Sleep(l.redis.Timeout + 20*time.Millisecond)
					return b, true
				})
			}
			if d := l.Check(t.Context(), []Bucket{b}, nil); d.Source == SourceLocal {
				late++
			}
			wait(30 * time.Millisecond)
			if l.Mode() != ModeRedis {
				t.Fatalf("the node uses local limits after %d late replies", late)
			}
		}
		if late != checks/3 {
			t.Errorf("%d replies were late, want %d", late, checks/3)
		}
		if got := promtest.ToFloat64(l.metrics.callsLate); got != 0 {
			t.Errorf("%v calls have failed, want none", got)
		}
		s.Replies(nil)
		wait(2 * time.Second) // the node refunds unused tokens
		if left, most := s.tokensIn(t, b), 100-checks-1+6; left < 100-checks-1 || left > most {
			t.Errorf("%d tokens are left, want %d to %d: each request is charged once", left, 100-checks-1, most)
		}
	})
}

func TestCanceledCheckIsNoFailure(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		l := newTest(t, s.Use)
		b := []Bucket{{Limit: perSecond("r", ScopeUser, 1, 100), Key: "ann"}}
		b[0].Limit.Strict = true // each check needs Redis
		admitted(t, l, 1, b...)
		s.Replies(fakeredis.Lose)
		for range 2 * redisclient.FailuresToOpen {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			if d := l.Check(ctx, b, nil); !d.Allowed || d.Source != SourceLocal {
				t.Errorf("got %+v, want allowed locally", d)
			}
			cancel()
		}
		if l.Mode() != ModeRedis {
			t.Error("the breaker opened because callers left")
		}
	})
}

func TestDialOption(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(fakeredis.RedialInterval) })
		var dials atomic.Int64
		l := newTest(t, func(o *Options) {
			o.Redis = fakeredis.NewClient("", func(context.Context, string, string) (net.Conn, error) {
				dials.Add(1)
				return nil, errors.New("no way")
			})
			t.Cleanup(func() { o.Redis.Close() })
		})
		admitted(t, l, 1, Bucket{Limit: perSecond("r", ScopeUser, 1, 1)})
		if dials.Load() == 0 {
			t.Error("the option was not used")
		}
	})
}

func TestCheckAfterClose(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		var o Options
		s.Use(&o)
		l := New(o)
		l.Close()

		d := l.Check(t.Context(), []Bucket{{Limit: perSecond("r", ScopeUser, 1, 1)}}, nil)
		if !d.Allowed || d.Source != SourceLocal {
			t.Errorf("got %+v, want allowed locally", d)
		}
	})
}

// A connection that Redis rejects is a failure. Otherwise an outage would end, and unsynced usage would count as
// charged.
func TestWrongPasswordIsAFailure(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		s.RequireAuth("right")
		l := newWithoutProber(t, s, func(o *Options) { o.Redis = s.Connect("wrong") })
		for range 2 {
			if err := (&watcher{Limiter: l}).Prepare(t.Context()); err == nil || redisclient.IsTimeout(err) {
				t.Errorf("got %v, want that the password is wrong", err)
			}
		}
	})
}

// Errors that need an operator are logged once per outage, without the password.
func TestCauseIsLoggedOnce(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		s.SetError("WRONGPASS invalid username-password pair or user is disabled.")
		logged := &testutil.Buffer{}
		l := newTest(t, func(o *Options) {
			o.Redis = s.Connect("wrong-password")
			o.Log = zerolog.New(logged)
			o.Rand = func() float64 { return 0 }
		})
		b := Bucket{Limit: perSecond("r", ScopeUser, 1, 100), Key: "ann"}
		admitted(t, l, 2*redisclient.FailuresToOpen, b)
		wait(time.Second)

		line := logged.Line("limiter: redis unavailable")
		if !strings.Contains(line, `"reason":"error"`) ||
			!strings.Contains(line, "WRONGPASS") ||
			!strings.Contains(line, "redis.password") {
			t.Errorf("the log does not hold the cause:\n%s", logged.String())
		}
		if got := l.Failure(); !strings.Contains(got, "WRONGPASS") || !strings.Contains(got, "redis.password") {
			t.Errorf("the failure is %q, want the error and the advice", got)
		}
		s.SetError("")
		wait(time.Second)
		if l.Mode() != ModeRedis || l.Failure() != "" {
			t.Errorf("the mode is %s because of %q, want that the limiter uses Redis again", l.Mode(), l.Failure())
		}
		if text := logged.String(); strings.Count(text, "WRONGPASS") != 1 || strings.Contains(text, "wrong-password") {
			t.Errorf("the log holds:\n%s", text)
		}
	})
}
