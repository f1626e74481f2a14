//go:build !race

package limits

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits/cost"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// flood is a kind of request that a client repeats until the limits refuse it.
type flood struct {
	name      string
	rateLimit string
	check     func(*Reservations) error
}

func floods() []flood {
	reserve := func(r *Reservations) error { return r.Reserve(context.Background()) }
	failWith := func(cause error) func(*Reservations) error {
		return func(r *Reservations) error {
			if err := r.CheckLockout(Internal, func() bool { return false }); err != nil {
				return err
			}
			return r.ChargeFailedAuth(cause, fasthttp.StatusUnauthorized)
		}
	}

	return []flood{
		{name: "rate", rateLimit: "{key_by: ip, rps: 1}", check: reserve},
		{name: "quota", rateLimit: "[{key_by: ip, rps: 1000}, {key_by: ip, quota: 1, per: month}]", check: reserve},
		{name: "no credentials", rateLimit: "{key_by: ip, rps: 1}", check: failWith(auth.ErrMissing)},
		{name: "wrong credentials", rateLimit: "{key_by: ip, rps: 1}", check: failWith(auth.ErrInvalid)},
	}
}

// start sends the flood to a node without Redis, whose clock stands still. It returns a function that sends one more
// request, from the first step of the limits to the last.
func (f flood) start(tb testing.TB) (sendRefused func()) {
	tb.Helper()
	cfg, err := config.Parse([]byte("routes: [{path: /a, respond: {}, rate_limit: "+f.rateLimit+"}]"), nil)
	if err != nil {
		tb.Fatal(err)
	}
	addresses, err := clientip.NewResolver(nil, 64)
	if err != nil {
		tb.Fatal(err)
	}
	route := NewSet(cfg, addresses, nil).AddRoute(&cfg.Routes[0], "/a", "routes[0]", nil)

	now := func() time.Time { return time.Unix(1_800_000_000, 0) }
	rates := limiter.New(limiter.Options{Now: now})
	tb.Cleanup(rates.Close)
	enforcer := NewEnforcer(rates, nil, prometheus.NewRegistry(), zerolog.Nop(), now)
	tb.Cleanup(enforcer.Close)

	caller := Caller{
		IP:        netip.MustParseAddr("203.0.113.77"),
		Header:    &fasthttp.RequestHeader{},
		Principal: &auth.Principal{},
		Span:      &telemetry.Span{},
	}
	var r Reservations
	var response fasthttp.ResponseHeader

	send := func() error {
		r.Begin(enforcer, route, caller)
		err := f.check(&r)
		if err == nil {
			r.Admit()
		}

		response.Reset()
		r.SetHeaders(&response, false)
		r.Settle(Result{Err: err}, cost.Exchange{})
		r.Reset()
		return err
	}

	for range 2 * floodRPS { // enough for a lockout
		_ = send()
	}
	return func() {
		if send() == nil {
			tb.Fatal("the request was not refused")
		}
	}
}

// Floods are made of refusals. The test is not parallel, because it counts the allocations of the whole process. It
// does not run with the race detector, which makes a sync.Pool drop values.
func TestRefusalDoesNotAllocate(t *testing.T) {
	for _, f := range floods() {
		t.Run(f.name, func(t *testing.T) {
			sendRefused := f.start(t)

			if got := testing.AllocsPerRun(100, sendRefused); got > 0 {
				t.Errorf("a refusal allocates %g times, want never", got)
			}
		})
	}
}

func BenchmarkRefusal(b *testing.B) {
	for _, f := range floods() {
		b.Run(f.name, func(b *testing.B) {
			sendRefused := f.start(b)

			b.ReportAllocs()
			for b.Loop() {
				sendRefused()
			}
		})
	}
}
