package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

const testTTL = time.Minute

// clock is a fake clock.
type clock struct{ at time.Time }

func (c *clock) now() time.Time               { return c.at }
func (c *clock) pass(d time.Duration)         { c.at = c.at.Add(d) }
func (c *clock) records(self string) *Records { return NewRecords(self, testTTL, c.now) }
func newClock() *clock                        { return &clock{at: time.Unix(1_000_000, 0)} }
func mustMerge(t *testing.T, r *Records, msg []byte) {
	t.Helper()
	if err := r.Merge(msg); err != nil {
		t.Fatalf("cannot merge: %v", err)
	}
}

func state(t *testing.T, r *Records) []byte {
	t.Helper()
	out, err := r.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func TestRecordsHighestVersionWins(t *testing.T) {
	t.Parallel()
	c := newClock()
	a, b := c.records("a"), c.records("b")
	first, second := a.Set([]byte("1")), a.Set([]byte("2"))
	mustMerge(t, b, second)
	mustMerge(t, b, first)
	want := []Record{{Owner: "a", Version: 2, Payload: []byte("2"), Remaining: testTTL}}
	if diff := cmp.Diff(want, b.All()); diff != "" {
		t.Errorf("records differ (-want +got):\n%s", diff)
	}
}

func TestRecordsExpire(t *testing.T) {
	t.Parallel()
	c := newClock()
	a, b, late := c.records("a"), c.records("b"), c.records("late")
	old := a.Set([]byte("1"))
	mustMerge(t, b, old)
	c.pass(40 * time.Second)
	mustMerge(t, b, old) // the same version must not live longer
	mustMerge(t, late, state(t, b))
	if got := late.All(); len(got) != 1 || got[0].Remaining != 20*time.Second {
		t.Errorf("got %v, want one record with 20s left", got)
	}
	c.pass(20 * time.Second)
	if got := len(a.All()) + len(b.All()) + len(late.All()); got != 0 {
		t.Errorf("got %d records after the TTL, want 0", got)
	}
	mustMerge(t, b, a.Set([]byte("2")))
	if got := payloads(b); got != "a=2" {
		t.Errorf("after a renewal: got %q", got)
	}
	c.pass(testTTL)
	mustMerge(t, b, old) // older than what has expired
	if got := payloads(b); got != "" {
		t.Errorf("an older version came back: %q", got)
	}
}

func TestOthersCannotChangeOwnRecord(t *testing.T) {
	t.Parallel()
	c := newClock()
	a, b := c.records("a"), c.records("b")
	b.Set([]byte("mine"))
	mustMerge(t, b, encodeRecords([]Record{{Owner: "b", Version: 99, Payload: []byte("forged"), Remaining: time.Hour}}))
	mustMerge(t, b, a.Set([]byte("theirs")))
	if got := payloads(b); got != "a=theirs b=mine" {
		t.Errorf("got %q", got)
	}
}

func TestRecordsBounds(t *testing.T) {
	t.Parallel()
	c := newClock()
	r := c.records("self")
	r.Set([]byte("before"))
	if msg := r.Set(make([]byte, maxPayload+1)); msg != nil || payloads(r) != "self=before" {
		t.Errorf("oversized Set: got a message of %d bytes and %q, want none and no change", len(msg), payloads(r))
	}

	r = c.records("self")
	var errs int
	for i := range 2 * maxOwners {
		err := r.Merge(encodeRecords([]Record{{Owner: fmt.Sprint(i), Version: 1, Remaining: time.Hour}}))
		if errors.Is(err, ErrTooManyOwners) {
			errs++
		}
	}
	r.Set([]byte("own"))
	if got := len(r.All()); got != maxOwners || errs != maxOwners+1 {
		t.Errorf("got %d records, %d rejected, want %d and %d: one is reserved for the own record", got, errs, maxOwners, maxOwners+1)
	}
	if left := r.All()[0].Remaining; left != testTTL {
		t.Errorf("got %s left, want a foreign lifetime cut to the TTL %s", left, testTTL)
	}
	c.pass(2 * testTTL)
	mustMerge(t, r, encodeRecords([]Record{{Owner: "new", Version: 1, Remaining: time.Hour}}))
	if got := payloads(r); got != "new=" {
		t.Errorf("got %q, want room where records have expired", got)
	}
}

func TestMalformedRecordsAreRejected(t *testing.T) {
	t.Parallel()
	good := Record{Owner: "a", Version: 1, Remaining: time.Second}
	f := func(msg []byte, want string, valid int) {
		t.Helper()
		r := newClock().records("self")
		if got := errText(r.Merge(msg)); got != "cannot decode records: "+want {
			t.Errorf("got error %q, want %q", got, want)
		}
		if got := len(r.All()); got != valid {
			t.Errorf("%s: got %d records, want %d", want, got, valid)
		}
	}
	whole := encodeRecords([]Record{good, {Owner: "b", Version: 1, Remaining: time.Second, Payload: []byte("x")}})
	f(nil, "message is truncated", 0)
	f([]byte{0}, "message has no version", 0)
	f(whole[:len(whole)-1], "message is truncated", 0)
	f(append(whole, 0), "message is truncated", 2) // an empty record
	f(encodeRecords(slices.Repeat([]Record{good}, maxOwners+1)), "message has more than 4096 records", 0)
	f(encodeRecords([]Record{good, {Owner: ""}}), "owner must be 1 to 255 bytes, got 0", 1)
	f(encodeRecords([]Record{good, {Owner: string(make([]byte, 256))}}), "owner must be 1 to 255 bytes, got 256", 1)
	f(encodeRecords([]Record{good, {Owner: "b", Payload: make([]byte, maxPayload+1)}}), "payload must be at most 65536 bytes, got 65537", 1)
}

// randomState is the state of any node. It may contradict others: the same version with another payload
// or lifetime.
func randomState(rng *rand.Rand) []byte {
	var records []Record
	for owner := range 4 {
		if rng.IntN(3) == 0 {
			continue
		}
		records = append(records, Record{
			Owner:     fmt.Sprintf("n%d", owner),
			Version:   uint64(rng.IntN(3)),
			Payload:   []byte{'a' + byte(rng.IntN(3))},
			Remaining: time.Duration(rng.IntN(90)) * time.Second,
		})
	}
	return encodeRecords(records)
}

func merged(t *testing.T, c *clock, states ...[]byte) []byte {
	t.Helper()
	r := c.records("observer")
	for _, s := range states {
		mustMerge(t, r, s)
	}
	return state(t, r)
}

func TestRecordsMergeLaws(t *testing.T) {
	t.Parallel()
	c := newClock()
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		x, y, z := randomState(rng), randomState(rng), randomState(rng)
		equal := func(law string, got, want []byte) {
			t.Helper()
			if !bytes.Equal(got, want) {
				t.Fatalf("seed %d: merge is not %s:\n%q\n%q", seed, law, got, want)
			}
		}
		equal("idempotent", merged(t, c, x, x), merged(t, c, x))
		equal("idempotent over its own state", merged(t, c, x, merged(t, c, x)), merged(t, c, x))
		equal("commutative", merged(t, c, x, y), merged(t, c, y, x))
		equal("associative", merged(t, c, merged(t, c, x, y), z), merged(t, c, x, merged(t, c, y, z)))
	}
}

// However nodes pass on a record, it expires in time if its owner does not renew it.
func TestRecordsAreNotExtendedByCopies(t *testing.T) {
	t.Parallel()
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 1))
		c := newClock()
		owner := c.records("owner")
		message := owner.Set([]byte("x"))
		expires := c.at.Add(testTTL)
		holders := []*Records{c.records("a"), c.records("b"), c.records("c"), c.records("d")}
		mustMerge(t, holders[0], message)
		for range 40 {
			c.pass(time.Duration(rng.IntN(4000)) * time.Millisecond)
			from, to := holders[rng.IntN(len(holders))], holders[rng.IntN(len(holders))]
			mustMerge(t, to, state(t, from))
			for _, r := range holders {
				for _, record := range r.All() {
					if end := c.at.Add(record.Remaining); end.After(expires) {
						t.Fatalf("seed %d: the record lives until %s, %s after its end", seed, end, end.Sub(expires))
					}
				}
			}
		}
	}
}

func FuzzRecordsMerge(f *testing.F) {
	c := newClock()
	f.Add(c.records("a").Set([]byte("payload")))
	f.Add(randomState(rand.New(rand.NewPCG(1, 2))))
	f.Fuzz(func(t *testing.T, msg []byte) {
		r := c.records("self")
		if r.Merge(msg) != nil {
			return
		}
		once := state(t, r)
		mustMerge(t, r, msg)
		if twice := state(t, r); !bytes.Equal(once, twice) {
			t.Errorf("merging twice differs:\n%q\n%q", once, twice)
		}
		for _, record := range r.All() {
			if record.Remaining > testTTL || record.Owner == "self" || len(record.Payload) > maxPayload {
				t.Errorf("kept a record out of bounds: %v", record)
			}
		}
	})
}

func BenchmarkRecordsMerge(b *testing.B) {
	c := newClock()
	msg := c.records("other").Set(bytes.Repeat([]byte("x"), 300))
	r := c.records("self")
	b.ReportAllocs()
	for b.Loop() {
		if err := r.Merge(msg); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkRecordsSet(b *testing.B) {
	r := newClock().records("self")
	payload := bytes.Repeat([]byte("x"), 300)
	b.ReportAllocs()
	for b.Loop() {
		r.Set(payload)
	}
}
