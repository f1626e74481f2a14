package limiter

import (
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestLimitValidate(t *testing.T) {
	t.Parallel()
	f := func(change func(*Limit), want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			l := Limit{ID: "a", Scope: ScopeUser, Rate: 10, Capacity: 10, Period: time.Second}
			change(&l)
			checkProblems(t, l.Validate(), want)
		})
	}
	f(func(*Limit) {})
	f(func(l *Limit) { l.Rate = 100_000 })
	f(func(l *Limit) { l.Rate, l.Period = 6_000_000, time.Minute })
	f(func(l *Limit) { l.ID = strings.Repeat("/path ", 100) })
	f(func(l *Limit) { l.Scope = "planet" },
		`key_by: must be one of global, user, ip, header:NAME, claim:NAME, got "planet"`)
	f(func(l *Limit) { l.OnRedisDown = "panic" }, `on_redis_down: must be one of share, closed, open, got "panic"`)
	f(func(l *Limit) { l.Rate, l.Capacity = 0, 0 },
		`rps: must be at least 1, got 0`, `burst: must be at least 1, got 0`)
	f(func(l *Limit) { l.Rate = 100_001 }, `rps: must be at most 100000 per second, got 100001`)
	f(func(l *Limit) { l.Period = time.Microsecond }, `per: must be at least 1ms, got 1µs`)
	f(func(l *Limit) { l.Rate, l.Capacity, l.Period = 1, 400, 24*time.Hour },
		`burst: must fill within 366 days, got 400, which takes 400 days`)

	cost := func(n int, want ...string) {
		t.Helper()
		checkProblems(t, Limit{Capacity: 10}.ValidateCost(n), want)
	}
	cost(1)
	cost(10)
	cost(0, `cost: must be from 1 to the burst 10, got 0`)
	cost(11, `cost: must be from 1 to the burst 10, got 11`)
}

func checkProblems(t *testing.T, err error, want []string) {
	t.Helper()
	got := ""
	if err != nil {
		got = err.Error()
	}
	if got != strings.Join(want, "\n") {
		t.Errorf("got problems:\n%s\nwant:\n%s", got, strings.Join(want, "\n"))
	}
}
