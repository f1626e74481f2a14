package exceptions

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func newTestList() (*List, *testutil.Clock) {
	clock := testutil.NewClock(time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC))
	return New(replicated.NewGroup(replicated.Options{Now: clock.Now})), clock
}

func set(l *List, s Subject, d time.Duration) {
	testutil.Must(l.Set(Exception{s, Terms{Until: l.now().Add(d), By: "operator"}}))
}

func network(text string) Subject { return Subject{Network: netip.MustParsePrefix(text)} }

func TestExceptionsExpire(t *testing.T) {
	t.Parallel()
	l, clock := newTestList()
	subjects := []Subject{network("10.0.0.0/8"), {User: "ann"}, {Limit: "calls", Key: "ann"}}
	for _, s := range subjects {
		set(l, s, time.Minute)
	}
	set(l, network("10.1.0.0/16"), time.Hour)

	for _, isInEffect := range []bool{true, false} {
		clock.Advance(30 * time.Second)
		for _, s := range subjects {
			if got := l.Find(s); (got != nil) != isInEffect {
				t.Errorf("%s at %s: got %v", s, clock.Now(), got)
			}
		}
	}

	if got, _ := l.FindAddress(netip.MustParseAddr("10.1.2.3")); got.Subject != network("10.1.0.0/16") {
		t.Errorf("got %s, want the narrower network, which has not expired", got.Subject)
	}
	if len(l.Blocks()) != 1 || len(l.Overrides()) != 0 {
		t.Errorf("got %v and %v, want only the longer block", l.Blocks(), l.Overrides())
	}
	if _, _, err := l.Delete(subjects[0]); !errors.Is(err, ErrNotSet) {
		t.Errorf("deleting an expired block: got %v", err)
	}
}

// The reference is a linear search. The addresses differ in few bits, so that many networks overlap.
func TestFindAddressAgreesWithALinearSearch(t *testing.T) {
	t.Parallel()
	l, _ := newTestList()
	random := rand.New(rand.NewPCG(1, 2))
	randomAddress := func() netip.Addr {
		format := []string{"10.0.0.%d", "2001:db8::%x"}[random.IntN(2)]
		return netip.MustParseAddr(fmt.Sprintf(format, random.IntN(256)))
	}

	var blocked []netip.Prefix
	for range 2000 {
		ip := randomAddress()

		want := false
		for _, prefix := range blocked {
			want = want || prefix.Contains(ip)
		}
		if _, got := l.FindAddress(ip); got != want {
			t.Fatalf("%s in %v: got %t", ip, blocked, got)
		}

		prefix := testutil.Must(ip.Prefix(ip.BitLen() - random.IntN(8)))
		if l.Find(Subject{Network: prefix}) == nil {
			blocked = append(blocked, prefix)
		}
		set(l, Subject{Network: prefix}, time.Hour)

		if len(blocked) > 8 {
			if _, _, err := l.Delete(Subject{Network: blocked[0]}); err != nil {
				t.Fatal(err)
			}
			blocked = blocked[1:]
		}
	}
}

func TestFieldsOfLaterReleases(t *testing.T) {
	t.Parallel()
	l, clock := newTestList()
	value := encodeTerms(Terms{Until: clock.Now().Add(time.Hour)})

	l.index(replicated.Entry{Key: encodeSubject(Subject{User: "ann"}), Value: append(value, "\x06reason"...)})
	l.index(replicated.Entry{Key: encodeSubject(Subject{User: "bob"}) + "\x05route", Value: value})

	if got := l.Blocks(); len(got) != 1 || got[0].User != "ann" {
		t.Errorf("got %v, want only ann, because bob's block is narrower than this release can tell", got)
	}
}

func TestFullListStillReplacesAndDeletes(t *testing.T) {
	t.Parallel()
	l, clock := newTestList()
	for i := range MaxEntries {
		set(l, Subject{User: fmt.Sprint(i)}, time.Hour)
	}

	_, err := l.Set(Exception{Subject{User: "new"}, Terms{Until: clock.Now().Add(time.Hour)}})
	if !errors.Is(err, ErrTooMany) {
		t.Errorf("got %v, want %v", err, ErrTooMany)
	}

	set(l, Subject{User: "0"}, 2*time.Hour)
	if _, _, err := l.Delete(Subject{User: "1"}); err != nil {
		t.Error(err)
	}
}

// BenchmarkFullList reports the memory of a full list, which [MaxBytes] estimates.
func BenchmarkFullList(b *testing.B) {
	heapBytes := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc)
	}

	f := func(name string, subject func(i int) Subject) {
		b.Run(name, func(b *testing.B) {
			before := heapBytes()

			var l *List
			for b.Loop() {
				l, _ = newTestList()
				for i := range MaxEntries {
					set(l, subject(i), time.Hour)
				}
			}

			b.ReportMetric((heapBytes()-before)/(1<<20), "MiB")
			runtime.KeepAlive(l)
		})
	}
	f("addresses", func(i int) Subject { return network(fmt.Sprintf("2001:db8:%x:%x::/64", i>>8, i&255)) })
	f("users", func(i int) Subject { return Subject{User: fmt.Sprintf("%036d", i)} })
	f("overrides", func(i int) Subject { return Subject{Limit: "calls", Key: fmt.Sprintf("%036d", i)} })
}
