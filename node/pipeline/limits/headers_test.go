package limits

import (
	"strconv"
	"testing"
	"time"

	"github.com/dunglas/httpsfv"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// RateLimit and RateLimit-Policy are structured fields (RFC 9651), and X-RateLimit-* has the same numbers. The quota is
// the bucket's capacity, and the window the time to refill it. The reset is when it is full again or, if it is empty,
// when the next request can pass. All times are rounded up to seconds.
func TestRateLimitHeadersDescribeTheBucket(t *testing.T) {
	t.Parallel()
	perSecond := &limiter.Limit{
		ID:       "r",
		Name:     "user",
		Scope:    limiter.ScopeUser,
		Rate:     100,
		Capacity: 150, // is refilled in 1.5 s
		Period:   time.Second,
	}
	hourly := &limiter.Limit{
		ID:       "h",
		Name:     "header",
		Scope:    limiter.ScopeHeader,
		Rate:     5000,
		Capacity: 500, // is refilled in 360 s
		Period:   time.Hour,
	}
	daily := &limiter.Limit{
		ID:       "d",
		Name:     "user",
		Scope:    limiter.ScopeUser,
		Rate:     1_000_000,
		Capacity: 2_000_000, // is refilled in two days, which are 172,800 s
		Period:   24 * time.Hour,
	}

	type numbers struct{ quota, window, remaining, reset int64 }
	tests := []struct {
		name           string
		decision       limiter.Decision
		want           numbers
		wantRetryAfter string
	}{
		{
			name: "the first request",
			decision: limiter.Decision{
				Allowed:    true,
				Limit:      perSecond,
				Source:     limiter.SourceLease,
				Remaining:  149,
				ResetAfter: 10 * time.Millisecond,
			},
			want: numbers{quota: 150, window: 2, remaining: 149, reset: 1},
		},
		{
			name: "the last token",
			decision: limiter.Decision{
				Allowed:    true,
				Limit:      perSecond,
				Source:     limiter.SourceRedis,
				ResetAfter: 1500 * time.Millisecond,
			},
			want: numbers{quota: 150, window: 2, remaining: 0, reset: 1}, // the next token comes in 10 ms
		},
		{
			name: "a rejection just before the next token",
			decision: limiter.Decision{
				Limit:      perSecond,
				Source:     limiter.SourceDeny,
				RetryAfter: time.Nanosecond,
				ResetAfter: 1500 * time.Millisecond,
			},
			want:           numbers{quota: 150, window: 2, remaining: 0, reset: 1},
			wantRetryAfter: "1",
		},
		{
			name: "large numbers",
			decision: limiter.Decision{
				Allowed:    true,
				Limit:      daily,
				Source:     limiter.SourceRedis,
				Remaining:  1,
				ResetAfter: 48 * time.Hour,
			},
			want: numbers{quota: 2_000_000, window: 172_800, remaining: 1, reset: 172_800},
		},
		{
			name: "a rejection with a longer wait",
			decision: limiter.Decision{
				Limit:      hourly,
				Source:     limiter.SourceLocal,
				RetryAfter: 3001 * time.Millisecond,
				ResetAfter: 6 * time.Minute,
			},
			want:           numbers{quota: 500, window: 360, remaining: 0, reset: 4}, // RetryAfter, rounded up
			wantRetryAfter: "4",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			header := headersFor(test.decision)

			got := numbers{
				quota:     parameter(t, header.Peek("RateLimit-Policy"), "q"),
				window:    parameter(t, header.Peek("RateLimit-Policy"), "w"),
				remaining: parameter(t, header.Peek("RateLimit"), "r"),
				reset:     parameter(t, header.Peek("RateLimit"), "t"),
			}
			if got != test.want {
				t.Errorf("got %+v, want %+v", got, test.want)
			}

			got.remaining = parameter(t, header.Peek("RateLimit"), "a")
			got.reset = parameter(t, header.Peek("RateLimit"), "w")
			if got != test.want {
				t.Errorf("with the parameters of draft 12, got %+v, want %+v", got, test.want)
			}

			for name, want := range map[string]string{
				"X-RateLimit-Limit":     strconv.FormatInt(test.want.quota, 10),
				"X-RateLimit-Remaining": strconv.FormatInt(test.want.remaining, 10),
				"X-RateLimit-Reset":     strconv.FormatInt(test.want.reset, 10),
				"Retry-After":           test.wantRetryAfter,
			} {
				if got := string(header.Peek(name)); got != want {
					t.Errorf("%s is %q, want %q", name, got, want)
				}
			}
		})
	}
}

// A client that obeys RateLimit must not wait longer than Retry-After says.
func TestWindowOfARejectionEndsWithRetryAfter(t *testing.T) {
	t.Parallel()
	limit := &limiter.Limit{Name: "tokens", Scope: limiter.ScopeUser, Rate: 1, Capacity: 100, Period: time.Second}

	// The request costs 10 tokens.
	header := headersFor(limiter.Decision{
		Limit:      limit,
		Source:     limiter.SourceRedis,
		Remaining:  4,
		RetryAfter: 6 * time.Second,
		ResetAfter: 96 * time.Second,
	})

	if got, want := string(header.Peek("RateLimit")), `"tokens";r=4;t=96;a=4;w=6`; got != want {
		t.Errorf("got RateLimit: %s, want %s", got, want)
	}
}

func TestHeadersOfSeveralLimitsAllocateNothing(t *testing.T) {
	var reservations Reservations
	for _, name := range []string{"ip", "user-minute", "user-quota-day", "user-quota-month", "team-quota-month"} {
		limit := &limiter.Limit{
			ID:       name,
			Name:     name,
			Scope:    limiter.ScopeUser,
			Kind:     limiter.Quota,
			Window:   limiter.Week,
			Capacity: 1e9,
			CostFrom: "bytes",
		}
		reservations.Decision = limiter.Decision{Allowed: true, Limit: limit, Source: limiter.SourceRedis}
		reservations.list = append(reservations.list,
			limiter.Reservation{Limit: limit, Remaining: 1e8, ResetAfter: 100 * time.Hour})
	}
	var header fasthttp.ResponseHeader

	allocations := testing.AllocsPerRun(100, func() {
		header.Set("RateLimit", `"day";a=500;w=30, "month";r=9000;t=60`)
		reservations.SetHeaders(&header, reservations.IsUpstreamTighter(&header))
	})

	if allocations != 0 {
		t.Errorf("got %v allocations, want none", allocations)
	}
}

// An SDK may sleep for any Retry-After, even until a quota resets next month. Up to a minute, that is fine. Above it,
// "X-Should-Retry: false" tells the SDK to give up.
func TestSDKsAreToldNotToWaitLong(t *testing.T) {
	t.Parallel()
	for wait, want := range map[time.Duration]string{time.Minute: "", time.Minute + time.Second: "false"} {
		t.Run(wait.String(), func(t *testing.T) {
			header := headersFor(limiter.Decision{Source: limiter.SourceRedis, RetryAfter: wait})

			if got := string(header.Peek("X-Should-Retry")); got != want {
				t.Errorf("for a wait of %v, X-Should-Retry is %q, want %q", wait, got, want)
			}
		})
	}
}

// headersFor returns the response headers of a request with one limit.
func headersFor(d limiter.Decision) *fasthttp.ResponseHeader {
	reservations := Reservations{
		Decision: d,
		list:     []limiter.Reservation{{Limit: d.Limit, Remaining: d.Remaining, ResetAfter: d.ResetAfter}},
	}

	const isUpstreamTighter = false
	header := new(fasthttp.ResponseHeader)
	reservations.SetHeaders(header, isUpstreamTighter)
	return header
}

// parameter returns an integer parameter of a structured list. The list must have one item, which names the limit.
func parameter(t *testing.T, value []byte, name string) int64 {
	t.Helper()
	list, err := httpsfv.UnmarshalList([]string{string(value)})
	if err != nil || len(list) != 1 {
		t.Fatalf("%q is not a list of one item: %v", value, err)
	}

	item, _ := list[0].(httpsfv.Item)
	if _, isText := item.Value.(string); !isText {
		t.Fatalf("%q does not name the limit", value)
	}

	found, _ := item.Params.Get(name)
	number, isInteger := found.(int64)
	if !isInteger {
		t.Fatalf("%q has no integer %s", value, name)
	}
	return number
}
