package limiter

import (
	"strings"
	"testing"
	"time"
)

func TestValidateNamesEachWrongKeyOfARate(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		limit   *Limit
		wantErr string
	}{
		{name: "ordinary", limit: perSecond(Limit{Rate: 10, Capacity: 10})},
		{name: "highest rate", limit: perSecond(Limit{Rate: 100_000, Capacity: 10})},
		{name: "highest rate, per minute", limit: per(time.Minute, Limit{Rate: 60 * 100_000, Capacity: 10})},
		{name: "long ID", limit: perSecond(Limit{ID: strings.Repeat("/path ", 100), Rate: 10, Capacity: 10})},
		{
			name:    "unknown scope",
			limit:   perSecond(Limit{Scope: "planet", Rate: 10, Capacity: 10}),
			wantErr: `key_by: must be one of global, user, ip, header:NAME, claim:NAME, got "planet"`,
		},
		{
			name:    "unknown on_redis_down",
			limit:   perSecond(Limit{Rate: 10, Capacity: 10, OnRedisDown: "panic"}),
			wantErr: `on_redis_down: must be one of share, closed, open, got "panic"`,
		},
		{
			name:    "no rate and no burst",
			limit:   perSecond(Limit{Rate: 0, Capacity: 0}),
			wantErr: "rps: must be at least 1, got 0\nburst: must be at least 1, got 0",
		},
		{
			name:    "too high a rate",
			limit:   perSecond(Limit{Rate: 100_001, Capacity: 10}),
			wantErr: "rps: must be at most 100000 per second, got 100001",
		},
		{
			name:    "too short a period",
			limit:   per(time.Microsecond, Limit{Rate: 10, Capacity: 10}),
			wantErr: "per: must be at least 1ms, got 1µs",
		},
		{
			name:    "too slow a refill",
			limit:   per(24*time.Hour, Limit{Rate: 1, Capacity: 400}),
			wantErr: "burst: must fill within 366 days, got 400, which takes 400 days",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := errorText(test.limit.Validate()); got != test.wantErr {
				t.Errorf("got %q, want %q", got, test.wantErr)
			}
		})
	}
}

func TestCostMustFitIntoTheBurst(t *testing.T) {
	t.Parallel()
	limit := Limit{Capacity: 10}
	f := func(cost int, wantErr string) {
		t.Helper()
		if got := errorText(limit.ValidateCost(cost)); got != wantErr {
			t.Errorf("cost %d: got %q, want %q", cost, got, wantErr)
		}
	}

	f(1, "")
	f(10, "")
	f(0, "cost: must be from 1 to the burst 10, got 0")
	f(11, "cost: must be from 1 to the burst 10, got 11")
}

// errorText returns the message of an error, or "" for nil.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
