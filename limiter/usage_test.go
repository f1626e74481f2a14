package limiter

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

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

			limit := &Limit{Kind: Quota, Scope: scope, Window: window, TimeZone: location}
			period, err := limit.findPeriod(name, at.UTC())
			got := fmt.Sprint(period.Name, " from ", period.Start.Format("01-02 15:04"), " for ", period.End.Sub(period.Start).Hours())
			if err != nil {
				got = err.Error()
			}
			if !strings.Contains(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}

	const berlin = "Europe/Berlin"
	f(berlin, ScopeUser, Month, "2027-01-01 00:00", "current", "2027-01 from 01-01 00:00 for 744")
	f(berlin, ScopeUser, Month, "2027-01-01 00:00", "previous", "2026-12 from 12-01 00:00 for 744")
	f(berlin, ScopeUser, Month, "2027-03-31 23:59", "2027-02", "2027-02 from 02-01 00:00 for 672")
	f(berlin, ScopeClaim, Month, "2026-10-31 23:59", "previous", "2026-09 from") // October has 31 days and an hour
	f(berlin, ScopeUser, Week, "2027-01-04 00:00", "previous", "2026-W53 from 12-28 00:00 for 168")
	f(berlin, ScopeUser, Week, "2027-01-03 23:59", "previous", "2026-W52 from 12-21 00:00 for 168")
	f(berlin, ScopeUser, Day, "2026-03-30 00:30", "previous", "2026-03-29 from 03-29 00:00 for 23")
	f(berlin, ScopeIP, Day, "2026-10-25 23:59", "previous", "2026-10-24 from")
	f("America/Santiago", ScopeUser, Day, "2026-09-07 12:00", "previous", "2026-09-06 from 09-06 01:00 for 23")

	f(berlin, ScopeUser, Month, "2027-01-15 12:00", "2026-11", `must be 2027-01 (current) or 2026-12 (previous), got "2026-11"`)
	f(berlin, ScopeUser, Month, "2027-01-15 12:00", "2027-02", "must be 2027-01 (current) or 2026-12 (previous)")
	f(berlin, ScopeUser, Month, "2027-01-15 12:00", "2027-01-15", "must be 2027-01 (current) or 2026-12 (previous)")
	f(berlin, ScopeIP, Month, "2027-01-01 23:00", "previous", "2026-12 from")
	f(berlin, ScopeHeader, Month, "2027-01-03 00:00", "previous", "2026-12 has expired")
}

// SCAN returns keys in any order, and some of them twice.
func TestRankingKeepsTheHeaviest(t *testing.T) {
	t.Parallel()
	const callers, size = 1000, 20

	r := ranking{size: size, used: map[caller]tally{}}
	random := rand.New(rand.NewPCG(1, 2))
	for _, i := range random.Perm(2 * callers) {
		used := i % callers
		r.add(caller{key: fmt.Sprint(used)}, tally{used: used})

		if len(r.used) > 2*size {
			t.Fatalf("the ranking holds %d callers, want at most %d", len(r.used), 2*size)
		}
	}

	top := r.top()
	if len(top) != size || !r.hasDropped {
		t.Fatalf("got %d callers and hasDropped %t, want %d and true", len(top), r.hasDropped, size)
	}
	for i, got := range top {
		if want := callers - 1 - i; got.Used != want {
			t.Errorf("place %d has used %d, want %d", i+1, got.Used, want)
		}
	}
}
