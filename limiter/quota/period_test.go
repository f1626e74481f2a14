package quota

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A quota is used up exactly. All of it is available again when the next day begins in its time zone.
func TestQuotaBeginsAgainAtMidnight(t *testing.T) {
	t.Parallel()
	f := func(start string, window string, wantWait time.Duration) {
		t.Helper()
		t.Run(testutil.CaseName(start), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				s := fakeredis.New(t)
				berlin, err := time.LoadLocation("Europe/Berlin")
				if err != nil {
					t.Fatal(err)
				}
				now, err := time.ParseInLocation("2006-01-02 15:04", start, berlin)
				if err != nil {
					t.Fatal(err)
				}
				s.StepClock(now.Sub(s.Now()))
				l := newWithoutProber(t, s, 1) // it would probe 90,000 times a day
				b := limiter.Bucket{Limit: quota("q", 10, window), Key: "ann"}
				b.Limit.TimeZone = berlin
				if got := admitted(t, l, 15, b); got != 10 {
					t.Errorf("admitted %d of a quota of 10", got)
				}
				d := l.Check(t.Context(), []limiter.Bucket{b}, nil)
				if d.RetryAfter.Round(time.Second) != wantWait || d.Limit != b.Limit {
					t.Errorf("%s: got %+v, want to wait for %s", start, d, wantWait)
				}
				wait(d.RetryAfter - 2*time.Second)
				if got := admitted(t, l, 1, b); got != 0 {
					t.Error("a request is admitted before the end")
				}
				wait(4 * time.Second)
				if got := admitted(t, l, 15, b); got != 10 {
					t.Errorf("admitted %d after the end, want 10", got)
				}
			})
		})
	}
	f("2026-12-17 18:00", limiter.Day, 6*time.Hour)
	f("2026-03-29 00:00", limiter.Day, 23*time.Hour) // daylight saving time begins
	f("2026-10-25 00:00", limiter.Day, 25*time.Hour) // and ends
	f("2026-12-31 23:59", limiter.Month, time.Minute)
	f("2028-02-28 23:00", limiter.Month, 25*time.Hour)
	f("2026-12-27 18:00", limiter.Week, 6*time.Hour) // a Sunday
	f("2026-12-31 00:00", limiter.Week, 4*24*time.Hour)
	f("2027-01-04 00:00", limiter.Week, 7*24*time.Hour)
}

// In some countries, daylight saving time begins at midnight, so that day begins at 01:00.
func TestQuotaOnDayWithoutMidnight(t *testing.T) {
	t.Parallel()
	f := func(zone, now string) {
		t.Helper()
		t.Run(testutil.CaseName(zone), func(t *testing.T) {
			t.Helper()
			location, err := time.LoadLocation(zone)
			if err != nil {
				t.Fatal(err)
			}
			start, err := time.ParseInLocation(time.DateTime, now, location)
			if err != nil {
				t.Fatal(err)
			}
			l := quota("q", 1, limiter.Day)
			l.TimeZone = location
			if got := PeriodAt(l, start).End.Sub(start); got != 30*time.Minute {
				t.Errorf("%s: the day ends in %s, want 30m", zone, got)
			}
		})
	}
	f("America/Santiago", "2026-09-05 23:30:00")
	f("America/Havana", "2026-03-07 23:30:00")
}

func TestFindPeriod(t *testing.T) {
	t.Parallel()
	f := func(zone, scope, window, now, name, want string) {
		t.Helper()
		t.Run(testutil.CaseName(now+" "+name), func(t *testing.T) {
			t.Helper()
			location, err := time.LoadLocation(zone)
			if err != nil {
				t.Fatal(err)
			}
			at, err := time.ParseInLocation("2006-01-02 15:04", now, location)
			if err != nil {
				t.Fatal(err)
			}

			limit := &limiter.Limit{Kind: limiter.Quota, Scope: scope, Window: window, TimeZone: location}
			period, err := findPeriod(limit, name, at.UTC())
			got := fmt.Sprint(period.Name, " from ", period.Start.Format("01-02 15:04"), " for ",
				period.End.Sub(period.Start).Hours())
			if err != nil {
				got = err.Error()
			}
			if !strings.Contains(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}

	const berlin = "Europe/Berlin"
	f(berlin, limiter.ScopeUser, limiter.Month, "2027-01-01 00:00", "current", "2027-01 from 01-01 00:00 for 744")
	f(berlin, limiter.ScopeUser, limiter.Month, "2027-01-01 00:00", "previous", "2026-12 from 12-01 00:00 for 744")
	f(berlin, limiter.ScopeUser, limiter.Month, "2027-03-31 23:59", "2027-02", "2027-02 from 02-01 00:00 for 672")
	f(berlin, limiter.ScopeClaim, limiter.Month, "2026-10-31 23:59", "previous", "2026-09 from") // 31 days and an hour
	f(berlin, limiter.ScopeUser, limiter.Week, "2027-01-04 00:00", "previous", "2026-W53 from 12-28 00:00 for 168")
	f(berlin, limiter.ScopeUser, limiter.Week, "2027-01-03 23:59", "previous", "2026-W52 from 12-21 00:00 for 168")
	f(berlin, limiter.ScopeUser, limiter.Day, "2026-03-30 00:30", "previous", "2026-03-29 from 03-29 00:00 for 23")
	f(berlin, limiter.ScopeIP, limiter.Day, "2026-10-25 23:59", "previous", "2026-10-24 from")
	f("America/Santiago", limiter.ScopeUser, limiter.Day, "2026-09-07 12:00", "previous",
		"2026-09-06 from 09-06 01:00 for 23")

	f(berlin, limiter.ScopeUser, limiter.Month, "2027-01-15 12:00", "2026-11",
		`must be 2027-01 (current) or 2026-12 (previous), got "2026-11"`)
	f(berlin, limiter.ScopeUser, limiter.Month, "2027-01-15 12:00", "2027-02",
		"must be 2027-01 (current) or 2026-12 (previous)")
	f(berlin, limiter.ScopeUser, limiter.Month, "2027-01-15 12:00", "2027-01-15",
		"must be 2027-01 (current) or 2026-12 (previous)")
	f(berlin, limiter.ScopeIP, limiter.Month, "2027-01-01 23:00", "previous", "2026-12 from")
	f(berlin, limiter.ScopeHeader, limiter.Month, "2027-01-03 00:00", "previous", "2026-12 has expired")
}

func TestRefundStaysInItsWindow(t *testing.T) {
	t.Parallel()
	for _, isStrict := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := fakeredis.New(t)
			b := limiter.Bucket{Limit: quota("q", 10_000, limiter.Day), Key: "ann"}
			b.Limit.Strict = isStrict
			s.StepClock(PeriodAt(b.Limit, s.Now()).End.Sub(s.Now()) - 5*time.Second)
			l := newTest(t, s, 1)

			admitted(t, l, 2, b)
			yesterday := reserve(t.Context(), l, []limiter.Bucket{b})
			wait(10 * time.Second)
			admitted(t, l, 5, b)
			yesterday.refund()
			wait(settleWait)

			if got := leftInRedis(t, s, b); got != 9995 {
				t.Errorf("strict %v: %d tokens are left today, want 9995", isStrict, got)
			}
			s.StepClock(-time.Hour)
			if got := leftInRedis(t, s, b); got != 9998 {
				t.Errorf("strict %v: %d tokens were left yesterday, want 9998", isStrict, got)
			}
		})
	}
}

func TestUsageIsReportedToThePeriodOfItsRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		b := largeQuota()
		s.StepClock(PeriodAt(b.Limit, s.Now()).End.Sub(s.Now()) - 100*time.Millisecond)
		l := newTest(t, s, 1)

		admitted(t, l, 30, b)
		wait(200 * time.Millisecond)
		admitted(t, l, 50, b)
		wait(2 * time.Second)

		previous := billed(t, s, b.Limit, PreviousPeriod)
		current := billed(t, s, b.Limit, CurrentPeriod)
		if previous != 30 || current != 50 {
			t.Errorf("billed %d and %d, want 30 and 50", previous, current)
		}
	})
}

func TestOutageAcrossTheEndOfAMonthLosesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		b := largeQuota()
		s.StepClock(PeriodAt(b.Limit, s.Now()).End.Sub(s.Now()) - time.Minute)
		l := newTest(t, s, 1)

		admitted(t, l, 30, b)
		s.SetError("ERR down")
		wait(time.Second / 2)
		for range 150 {
			admitted(t, l, 1, b)
			wait(time.Second)
		}
		s.SetError("")
		wait(10 * time.Second)

		previous := billed(t, s, b.Limit, PreviousPeriod)
		current := billed(t, s, b.Limit, CurrentPeriod)
		if previous != 30+60 || current != 90 {
			t.Errorf("billed %d and %d, want 90 for each month", previous, current)
		}
	})
}

// A truncated reply must not set the clock. In 1970, every caller would have a new quota.
func TestTruncatedReplyKeepsTheWindow(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newTest(t, s, 1)
		s.Replies(func([]byte) ([]byte, bool) { return []byte("*5\r\n"), false })
		admitted(t, l, 1, limiter.Bucket{Limit: quota("q", 100, limiter.Month), Key: "ann"})
		if got := l.redisTime(l.now()); got.Sub(s.Now()).Abs() > time.Second {
			t.Errorf("the node takes it to be %s", got)
		}
	})
}

func TestNewTimeZoneMovesTheEndOfAKnownCallersPeriod(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, node *Set) {
		resetAfter := func(hoursEast int) time.Duration {
			limit := quota("q", 10, limiter.Month)
			limit.TimeZone = time.FixedZone(fmt.Sprint(hoursEast), hoursEast*60*60)
			return node.Check(t.Context(), []limiter.Bucket{{Limit: limit, Key: "ann"}}, nil).ResetAfter
		}

		inTokyo := resetAfter(9)
		if later := resetAfter(2) - inTokyo; later.Round(time.Second) != 7*time.Hour {
			t.Errorf("the month ends %s later, want 7h", later)
		}
	})
}
