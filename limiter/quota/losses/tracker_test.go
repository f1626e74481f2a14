package losses

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// newTracker returns a tracker that ignores what it learns about the servers and the clock of Redis.
func newTracker(client *redisclient.Client, node string) *Tracker {
	return New(client, node, func() {}, func(time.Time, time.Duration) {})
}

// mustSync exchanges the record with Redis, and looks for new losses.
func mustSync(t *testing.T, tracker *Tracker) {
	t.Helper()
	if err := tracker.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// startNode returns a tracker that knows only what Redis has.
func startNode(t *testing.T, redis *fakeredis.Server) *Tracker {
	t.Helper()
	tracker := newTracker(redis.Connect(""), "a node")
	mustSync(t, tracker)
	return tracker
}

// warningsFor returns the warnings for a month of 2027. The clock of a fake Redis starts on January 15.
func warningsFor(tracker *Tracker, month time.Month) []string {
	start := time.Date(2027, month, 1, 0, 0, 0, 0, time.UTC)
	return tracker.Warnings(start.Format("2006-01"), start)
}

// A fault happens on January 15. A node that starts a year later still warns of that January, but not of February.
// The record stays small, however large the fault.
func TestWarningLastsAsLongAsItsPeriod(t *testing.T) {
	t.Parallel()
	f := func(name string, fault func(*Tracker, *fakeredis.Server)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := fakeredis.New(t)
				tracker := startNode(t, redis)
				if got := warningsFor(tracker, time.January); len(got) > 0 {
					t.Fatalf("the first start has the warnings %q, want none", got)
				}

				fault(tracker, redis)
				mustSync(t, tracker)

				const overAYear = 390 * 24 * time.Hour
				redis.StepClock(overAYear)
				redis.FastForward(overAYear) // expires keys
				later := startNode(t, redis)

				if len(warningsFor(later, time.January)) == 0 {
					t.Errorf("got %+v, want a warning for January", later.record)
				}
				if got := warningsFor(later, time.February); len(got) > 0 {
					t.Errorf("February has the warnings %q, want none", got)
				}
				if data, _ := later.MarshalBinary(); len(data) > 1000 { // an arbitrary bound, far below 20,000 entries
					t.Errorf("the record has %d bytes, want at most 1000", len(data))
				}
			})
		})
	}

	f("a probe has noticed a loss", func(tracker *Tracker, redis *fakeredis.Server) {
		tracker.NoteDataLoss(redis.Now())
	})
	f("Redis is empty", func(_ *Tracker, redis *fakeredis.Server) {
		redis.FlushAll()
	})
	f("unsent usage", func(tracker *Tracker, redis *fakeredis.Server) {
		tracker.SetUnsent([]string{"2027-01"}, redis.Now())
	})
	f("another program has overwritten all keys", func(_ *Tracker, redis *fakeredis.Server) {
		for _, key := range redis.Keys() {
			_ = redis.Set(key, "1e99")
		}
	})
	f("too many nodes have crashed", func(tracker *Tracker, redis *fakeredis.Server) {
		for i := range 20_000 { // the record has room for about 5,000
			tracker.record.Unsent[fmt.Sprint(i)] = unsent{Periods: []string{"2027-01"}, At: redis.Now()}
		}
	})
}

// backUp returns a function that replaces all data in Redis with what it has now.
func backUp(redis *fakeredis.Server) (restore func()) {
	backup := map[string]string{}
	for _, key := range redis.Keys() {
		backup[key], _ = redis.Get(key)
	}

	return func() {
		redis.FlushAll()
		for key, value := range backup {
			_ = redis.Set(key, value)
		}
	}
}

func expectCountingSince(t *testing.T, tracker *Tracker, want time.Time) {
	t.Helper()
	if got := tracker.CountingSince(); !got.Equal(want) {
		t.Errorf("%s counts since %s, want %s", tracker.node, got, want)
	}
}

// A backup is taken on January 15. New nodes start with an empty Redis a day later, and it is restored on February 15.
func TestRestoreKeepsCountingSince(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour

	tests := []struct {
		name        string
		syncsBefore int // each raises the generation of the backup
	}{
		{name: "the backup has the lower generation", syncsBefore: 0},
		{name: "the backup has the higher generation", syncsBefore: 20},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := fakeredis.New(t)
				firstStart := redis.Now()
				old := startNode(t, redis)
				for range test.syncsBefore {
					mustSync(t, old)
				}
				restore := backUp(redis)

				redis.FlushAll()
				redis.StepClock(day)
				nodes := []*Tracker{startNode(t, redis), startNode(t, redis)}
				redis.StepClock(30 * day)
				for _, node := range nodes {
					mustSync(t, node)
				}
				lateGossip, _ := nodes[0].MarshalBinary()

				// The restore loses what was counted in February.
				restore()
				redis.StepClock(time.Second)
				for _, node := range nodes {
					mustSync(t, node)
					_ = node.Merge(lateGossip)
				}
				for _, node := range append(nodes, startNode(t, redis)) {
					expectCountingSince(t, node, firstStart)
					if len(warningsFor(node, time.February)) == 0 {
						t.Errorf("got %+v, want a warning for February", node.record)
					}
				}

				// It does not concern March.
				redis.StepClock(30 * day)
				for _, node := range append(nodes, startNode(t, redis)) {
					mustSync(t, node)
					expectCountingSince(t, node, firstStart)
					if got := warningsFor(node, time.March); len(got) > 0 {
						t.Errorf("March has the warnings %q, want none", got)
					}
				}

				// An empty Redis still starts anew.
				redis.StepClock(time.Second)
				redis.FlushAll()
				for _, node := range nodes {
					mustSync(t, node)
					expectCountingSince(t, node, redis.Now())
				}
			})
		})
	}
}

func TestRestoreKeepsCountingSinceWhileNoNodeRuns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		firstStart := redis.Now()
		startNode(t, redis)
		restore := backUp(redis)

		redis.FlushAll()
		redis.StepClock(time.Hour)
		startNode(t, redis)
		restore()

		expectCountingSince(t, startNode(t, redis), firstStart)
	})
}

// A node announces unsent usage, and then that it has sent it. The second message must win, although the clock went
// back in between, and although a copy of the first one arrives last.
func TestLateAnnouncementDoesNotWarn(t *testing.T) {
	t.Parallel()
	var messages [][]byte
	sender := newTracker(nil, "sender")
	sender.SetBroadcast(func(message []byte) { messages = append(messages, message) })
	sender.SetUnsent([]string{"2027-01"}, time.Unix(2000, 0))
	sender.SetUnsent(nil, time.Unix(1000, 0)) // all is sent, at an earlier time
	hasUnsent, hasSentAll := messages[0], messages[1]

	receiver := newTracker(nil, "receiver")
	for _, message := range [][]byte{hasUnsent, hasSentAll, hasUnsent} {
		if err := receiver.Merge(message); err != nil {
			t.Fatal(err)
		}
	}

	if got := warningsFor(receiver, time.January); len(got) > 0 {
		t.Errorf("got the warnings %q, want none", got)
	}
}

// The keys and the format of the record are pinned, because other releases must find and understand it.
func TestStoredFormat(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		_ = redis.Set("rate:test:value:losses", `{
			"lost_at": "2027-01-02T00:00:00Z",
			"evicted_at": "2027-01-03T00:00:00Z",
			"unsent": {"a": {"periods": ["2027-01"], "at": "2027-01-04T00:00:00Z"}},
			"field_of_a_later_release": 1
		}`)

		tracker := startNode(t, redis)

		if got := warningsFor(tracker, time.January); len(got) != 3 {
			t.Errorf("got %q, want a warning each for the loss, the eviction and the unsent usage", got)
		}
		// The first node has also written the keys by which later ones notice a loss. The time is that of its start.
		redis.CheckGet(t, "rate:test:losses:generation", "1")
		redis.CheckGet(t, "rate:test:losses:counting-since:31", "2027-01-15T08:00:00Z") // the last of 32 markers
	})
}
