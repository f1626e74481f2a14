package exceptions

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A release that knows only overrides with an end would take 0 for one that has expired in 1970.
func TestNoEndIsStoredAsTheYear9999(t *testing.T) {
	t.Parallel()
	lastSecond := time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)

	got := encodeTerms(Terms{Number: new(150)})

	if want := encodeTerms(Terms{Number: new(150), Until: lastSecond}); string(got) != string(want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if until := decodeTerms(got).Until; !until.IsZero() {
		t.Errorf("it is read with the end %v, want none", until)
	}
}

func TestOverrideWithoutAnEndOutlastsEverythingElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		clock := testutil.NewClock(time.Now())
		group := replicated.NewGroup(replicated.Options{Now: clock.Now})
		list := New(group)
		kept := Subject{Limit: "credits", Key: "kept"}
		deleted := Subject{Limit: "credits", Key: "deleted"}
		newcomer := Exception{Subject{Limit: "credits", Key: "newcomer"}, Terms{Number: new(150)}}

		// One override replaces one with an end, and another is deleted. Further ones fill the list.
		setException(list, kept, time.Hour)
		testutil.Must(list.Set(Exception{kept, Terms{Number: new(150)}}))
		testutil.Must(list.Set(Exception{deleted, Terms{Number: new(150)}}))
		if _, _, err := list.Delete(deleted); err != nil {
			t.Fatal(err)
		}
		for i := range MaxEntries - 2 {
			testutil.Must(list.Set(Exception{Subject{Limit: "credits", Key: fmt.Sprint(i)}, Terms{Number: new(1)}}))
		}

		// passTime lets the group drop what has expired.
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go group.Run(ctx)
		passTime := func(d time.Duration) {
			synctest.Wait()
			clock.Advance(d)
			time.Sleep(time.Minute)
			synctest.Wait()
		}

		// The tombstone stays for as long as a stale replica could bring the deleted override back.
		passTime(replicated.MaxAbsence - time.Hour)
		if _, err := list.Set(newcomer); !errors.Is(err, ErrTooMany) {
			t.Errorf("adding while the tombstone is needed: got %v, want %v", err, ErrTooMany)
		}

		passTime(100 * MaxDuration)
		if list.Find(kept) == nil || len(list.Overrides()) != MaxEntries-1 {
			t.Errorf("after 100 years: got %d overrides, want all but the deleted one", len(list.Overrides()))
		}
		if _, err := list.Set(newcomer); err != nil {
			t.Errorf("adding after the tombstone has expired: %v", err)
		}
	})
}
