package losses

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

func mustSync(t *testing.T, tracker *Tracker) {
	t.Helper()
	if err := tracker.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// startNode returns a tracker that knows only what Redis has.
func startNode(t *testing.T, redis *fakeredis.Server) *Tracker {
	t.Helper()
	tracker := New(redis.Connect(""), "a node", func() {}, func(time.Time) {})
	mustSync(t, tracker)
	return tracker
}

// warnsOf reports whether a month of 2027 has a warning. The clock of a fake Redis starts on January 15.
func warnsOf(tracker *Tracker, month time.Month) bool {
	start := time.Date(2027, month, 1, 0, 0, 0, 0, time.UTC)
	return len(tracker.Warnings(start.Format("2006-01"), start)) > 0
}

func TestWarningLastsAsLongAsItsPeriod(t *testing.T) {
	t.Parallel()
	f := func(name string, fault func(*Tracker, *fakeredis.Server)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := fakeredis.New(t)
				tracker := startNode(t, redis)
				if warnsOf(tracker, time.January) {
					t.Fatal("the first start has a warning")
				}

				fault(tracker, redis)
				mustSync(t, tracker)

				const untilMarch = 45 * 24 * time.Hour
				redis.StepClock(untilMarch)
				redis.FastForward(untilMarch)

				later := startNode(t, redis)
				if !warnsOf(later, time.January) || warnsOf(later, time.February) {
					t.Errorf("got %+v, want a warning only for January", later.record)
				}
				if data, _ := later.MarshalBinary(); len(data) > 1000 {
					t.Errorf("the record has %d bytes", len(data))
				}
			})
		})
	}

	f("a probe has noticed a loss", func(tracker *Tracker, redis *fakeredis.Server) { tracker.NoteDataLoss(redis.Now()) })
	f("Redis is empty", func(_ *Tracker, redis *fakeredis.Server) { redis.FlushAll() })
	f("unsent usage", func(tracker *Tracker, redis *fakeredis.Server) {
		tracker.SetUnsent([]string{"2027-01"}, redis.Now())
	})
	f("another program has overwritten all keys", func(_ *Tracker, redis *fakeredis.Server) {
		for _, key := range redis.Keys() {
			_ = redis.Set(key, "1e99")
		}
	})
	f("too many nodes have crashed", func(tracker *Tracker, redis *fakeredis.Server) {
		for i := range 20_000 {
			tracker.record.Unsent[fmt.Sprint(i)] = unsent{Periods: []string{"2027-01"}, At: redis.Now()}
		}
	})
}

// The clock goes back between the two messages, and the second one overtakes the first.
func TestLateAnnouncementDoesNotWarn(t *testing.T) {
	t.Parallel()
	var messages [][]byte
	sender := New(nil, "sender", func() {}, func(time.Time) {})
	sender.SetBroadcast(func(message []byte) { messages = append(messages, message) })
	sender.SetUnsent([]string{"2027-01"}, time.Unix(2000, 0))
	sender.SetUnsent(nil, time.Unix(1000, 0))

	receiver := New(nil, "receiver", func() {}, func(time.Time) {})
	for _, i := range []int{0, 1, 0} {
		if err := receiver.Merge(messages[i]); err != nil {
			t.Fatal(err)
		}
	}

	if warnsOf(receiver, time.January) {
		t.Errorf("got %+v, want no warning", receiver.record)
	}
}

// A later release must still find the record, and understand it.
func TestStoredFormat(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		_ = redis.Set("rate:test:value:losses", `{"lost_at": "2027-01-02T00:00:00Z", "evicted_at": "2027-01-03T00:00:00Z",
			"unsent": {"a": {"periods": ["2027-01"], "at": "2027-01-04T00:00:00Z"}}, "later": 1}`)

		got := startNode(t, redis).Warnings("2027-01", time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC))
		if len(got) != 3 {
			t.Errorf("got %q, want three warnings", got)
		}
		redis.CheckGet(t, "rate:test:losses:generation", "1")
		redis.CheckGet(t, "rate:test:losses:counting-since:31", "2027-01-15T08:00:00Z")
	})
}
