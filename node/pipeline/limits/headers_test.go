package limits

import (
	"strconv"
	"testing"
	"time"

	"github.com/dunglas/httpsfv"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The headers are structured fields (RFC 9651) and agree with each other.
func TestRateLimitHeaders(t *testing.T) {
	t.Parallel()

	type headers struct {
		quota      int64 // in requests
		window     int64 // in seconds
		remaining  int64
		reset      int64 // in seconds
		retryAfter string
	}
	f := func(d limiter.Decision, want headers) {
		t.Helper()
		t.Run(testutil.CaseName(want.quota, want.remaining, want.retryAfter), func(t *testing.T) {
			t.Helper()

			var h fasthttp.ResponseHeader
			r := Reservations{
				Decision: d,
				list:     []limiter.Reservation{{Limit: d.Limit, Remaining: d.Remaining, ResetAfter: d.ResetAfter}},
			}
			r.SetHeaders(&h, false)

			policy := parameters(t, h.Peek("RateLimit-Policy"))
			state := parameters(t, h.Peek("RateLimit"))
			for _, p := range []struct {
				from *httpsfv.Params
				name string
				want int64
			}{
				{from: policy, name: "q", want: want.quota},
				{from: policy, name: "w", want: want.window},
				{from: state, name: "r", want: want.remaining},
				{from: state, name: "t", want: want.reset},
			} {
				if got, _ := p.from.Get(p.name); got != p.want {
					t.Errorf("%+v: %s is %v, want %d", d, p.name, got, p.want)
				}
			}

			if got := string(h.Peek("Retry-After")); got != want.retryAfter {
				t.Errorf("%+v: Retry-After is %q, want %q", d, got, want.retryAfter)
			}

			for name, number := range map[string]int64{
				"X-RateLimit-Limit":     want.quota,
				"X-RateLimit-Remaining": want.remaining,
				"X-RateLimit-Reset":     want.reset,
			} {
				if got := string(h.Peek(name)); got != strconv.FormatInt(number, 10) {
					t.Errorf("%+v: %s is %q, want %d", d, name, got, number)
				}
			}
		})
	}

	limit := &limiter.Limit{
		ID:       "r",
		Name:     "user",
		Scope:    limiter.ScopeUser,
		Rate:     100,
		Capacity: 150,
		Period:   time.Second,
	}
	hourly := &limiter.Limit{
		ID:       "h",
		Name:     "header",
		Scope:    limiter.ScopeHeader,
		Rate:     5000,
		Capacity: 500,
		Period:   time.Hour,
	}
	daily := &limiter.Limit{
		ID:       "d",
		Name:     "user",
		Scope:    limiter.ScopeUser,
		Rate:     1_000_000,
		Capacity: 2_000_000,
		Period:   24 * time.Hour,
	}
	ms := time.Millisecond

	f(
		limiter.Decision{Allowed: true, Limit: limit, Source: limiter.SourceLease, Remaining: 149, ResetAfter: 10 * ms},
		headers{quota: 150, window: 2, remaining: 149, reset: 1},
	)
	f(
		limiter.Decision{Allowed: true, Limit: limit, Source: limiter.SourceRedis, Remaining: 0, ResetAfter: 1500 * ms},
		headers{quota: 150, window: 2, remaining: 0, reset: 1},
	)
	f(
		limiter.Decision{Limit: limit, Source: limiter.SourceDeny, RetryAfter: time.Nanosecond, ResetAfter: 1500 * ms},
		headers{quota: 150, window: 2, remaining: 0, reset: 1, retryAfter: "1"},
	)
	f(
		limiter.Decision{
			Allowed:    true,
			Limit:      daily,
			Source:     limiter.SourceRedis,
			Remaining:  1,
			ResetAfter: 48 * time.Hour,
		},
		headers{quota: 2_000_000, window: 172_800, remaining: 1, reset: 172_800},
	)
	f(
		limiter.Decision{
			Limit:      hourly,
			Source:     limiter.SourceLocal,
			RetryAfter: 3001 * ms,
			ResetAfter: 6 * time.Minute,
		},
		headers{quota: 500, window: 360, remaining: 0, reset: 4, retryAfter: "4"},
	)
}

func TestSDKsAreToldNotToWaitLong(t *testing.T) {
	t.Parallel()
	for wait, want := range map[time.Duration]string{time.Minute: "", time.Minute + time.Second: "false"} {
		t.Run(wait.String(), func(t *testing.T) {
			var h fasthttp.ResponseHeader
			r := Reservations{Decision: limiter.Decision{Source: limiter.SourceRedis, RetryAfter: wait}}
			r.SetHeaders(&h, false)
			if got := string(h.Peek("X-Should-Retry")); got != want {
				t.Errorf("for a wait of %v, X-Should-Retry is %q, want %q", wait, got, want)
			}
		})
	}
}

// parameters returns the parameters of a list header with one item.
func parameters(t *testing.T, value []byte) *httpsfv.Params {
	t.Helper()
	list, err := httpsfv.UnmarshalList([]string{string(value)})
	if err != nil || len(list) != 1 {
		t.Fatalf("%q is not a list of one item: %v", value, err)
	}
	item, ok := list[0].(httpsfv.Item)
	if _, text := item.Value.(string); !ok || !text {
		t.Fatalf("%q does not name the limit", value)
	}
	return item.Params
}
