package exceptions

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// newTestList returns the empty list of a single node, and its clock.
func newTestList() (*List, *testutil.Clock) {
	clock := testutil.NewClock(time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC))
	return New(replicated.NewGroup(replicated.Options{Now: clock.Now})), clock
}

// setException adds or replaces an exception that lasts for the given time.
func setException(list *List, subject Subject, lasts time.Duration) {
	testutil.Must(list.Set(Exception{subject, Terms{Until: list.now().Add(lasts), By: "operator"}}))
}

func network(text string) Subject { return Subject{Network: netip.MustParsePrefix(text)} }

func TestExceptionsExpire(t *testing.T) {
	t.Parallel()
	list, clock := newTestList()
	// A block of a network, of a user and of a claim, and an override of a limit.
	forAMinute := []Subject{
		network("10.0.0.0/8"), {User: "ann"}, {Claim: "org", Value: "acme"}, {Limit: "calls", Key: "ann"},
	}
	for _, subject := range forAMinute {
		setException(list, subject, time.Minute)
	}
	forAnHour := network("10.1.0.0/16")
	setException(list, forAnHour, time.Hour)

	clock.Advance(30 * time.Second)
	for _, subject := range forAMinute {
		if list.Find(subject) == nil {
			t.Errorf("%s has expired after 30 s", subject)
		}
	}

	clock.Advance(30 * time.Second)
	for _, subject := range forAMinute {
		if got := list.Find(subject); got != nil {
			t.Errorf("%s after a minute: got %v, want that it has expired", subject, got)
		}
	}

	// The other methods do not see the expired exceptions either.
	if got, _ := list.FindAddress(netip.MustParseAddr("10.1.2.3")); got.Subject != forAnHour {
		t.Errorf("got %s, want the narrower network, which has not expired", got.Subject)
	}
	if len(list.Blocks()) != 1 || len(list.Overrides()) != 0 {
		t.Errorf("got %v and %v, want only the longer block", list.Blocks(), list.Overrides())
	}
	if _, _, err := list.Delete(network("10.0.0.0/8")); !errors.Is(err, ErrNotSet) {
		t.Errorf("deleting an expired block: got %v, want %v", err, ErrNotSet)
	}
}

// The addresses differ only in their last byte, so that many networks overlap.
func TestFindAddressAgreesWithALinearSearch(t *testing.T) {
	t.Parallel()
	list, _ := newTestList()
	random := rand.New(rand.NewPCG(1, 2))
	randomAddress := func() netip.Addr {
		format := []string{"10.0.0.%d", "2001:db8::%x"}[random.IntN(2)]
		return netip.MustParseAddr(fmt.Sprintf(format, random.IntN(256)))
	}

	var blocked []netip.Prefix // oldest first
	for range 2000 {
		ip := randomAddress()
		want := slices.ContainsFunc(blocked, func(prefix netip.Prefix) bool { return prefix.Contains(ip) })
		if _, got := list.FindAddress(ip); got != want {
			t.Fatalf("%s in %v: got %t, want %t", ip, blocked, got, want)
		}

		// Block a network of 1 to 128 addresses around it.
		prefix := testutil.Must(ip.Prefix(ip.BitLen() - random.IntN(8)))
		if list.Find(Subject{Network: prefix}) == nil { // blocking a network again only replaces its entry
			blocked = append(blocked, prefix)
		}
		setException(list, Subject{Network: prefix}, time.Hour)

		// Keep only the newest blocks, so that some addresses are free.
		if len(blocked) > 8 {
			if _, _, err := list.Delete(Subject{Network: blocked[0]}); err != nil {
				t.Fatal(err)
			}
			blocked = blocked[1:]
		}
	}
}

// A later release may append fields to an entry. One in the terms can be ignored. One in the subject makes a block
// narrower than this release can tell, so applying it would block too much.
func TestUnknownFieldIsIgnoredInTermsButNotInASubject(t *testing.T) {
	t.Parallel()
	list, clock := newTestList()
	terms := encodeTerms(Terms{Until: clock.Now().Add(time.Hour)})

	// A field is its length, followed by its text.
	list.index(replicated.Entry{Key: encodeSubject(Subject{User: "ann"}), Value: append(terms, "\x06reason"...)})
	list.index(replicated.Entry{Key: encodeSubject(Subject{User: "bob"}) + "\x05route", Value: terms})

	if got := list.Blocks(); len(got) != 1 || got[0].User != "ann" {
		t.Errorf("got %v, want only the block of ann", got)
	}
}

func TestFullListStillReplacesAndDeletes(t *testing.T) {
	t.Parallel()
	list, clock := newTestList()
	for i := range MaxEntries { // blocks the users "0", "1" and so on
		setException(list, Subject{User: fmt.Sprint(i)}, time.Hour)
	}
	terms := Terms{Until: clock.Now().Add(2 * time.Hour), By: "operator"}

	if _, err := list.Set(Exception{Subject{User: "new"}, terms}); !errors.Is(err, ErrTooMany) {
		t.Errorf("adding: got %v, want %v", err, ErrTooMany)
	}
	if _, err := list.Set(Exception{Subject{User: "0"}, terms}); err != nil {
		t.Errorf("replacing: %v", err)
	}
	if _, _, err := list.Delete(Subject{User: "1"}); err != nil {
		t.Errorf("deleting: %v", err)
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

			var list *List
			for b.Loop() {
				list, _ = newTestList()
				for i := range MaxEntries {
					setException(list, subject(i), time.Hour)
				}
			}

			b.ReportMetric((heapBytes()-before)/(1<<20), "MiB")
			runtime.KeepAlive(list)
		})
	}

	f("addresses", func(i int) Subject { return network(fmt.Sprintf("2001:db8:%x:%x::/64", i>>8, i&255)) })
	f("users", func(i int) Subject { return Subject{User: fmt.Sprintf("%036d", i)} }) // as long as a UUID
	f("claims", func(i int) Subject { return Subject{Claim: "org", Value: fmt.Sprintf("%036d", i)} })
	f("overrides", func(i int) Subject { return Subject{Limit: "calls", Key: fmt.Sprintf("%036d", i)} })
}
