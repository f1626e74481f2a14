package limiter

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A client that floods one limit with keys does not evict the buckets of other limits.
func TestEachLimitHasRoomOfItsOwn(t *testing.T) {
	t.Parallel()
	l := newTest(t, func(o *Options) { o.Now = newClock().Now })
	l.store.max = 1000
	daily := Bucket{Limit: &Limit{ID: "daily", Scope: ScopeUser, Rate: 5, Capacity: 5, Period: 24 * time.Hour}, Key: "ann"}
	admitted(t, l, 5, daily)
	invented := perSecond("header", ScopeHeader, 1, 5)
	for i := range 20_000 {
		admitted(t, l, 1, Bucket{Limit: invented, Key: fmt.Sprint(i)})
	}
	if got := admitted(t, l, 1, daily); got != 0 {
		t.Error("another user's bucket was evicted")
	}
	buckets := 0
	for _, g := range l.store.groups {
		buckets += len(g.buckets)
	}
	if buckets != 1000 || len(l.store.buckets) != 1000 {
		t.Errorf("the node remembers %d and %d buckets, want 1000", buckets, len(l.store.buckets))
	}
}

// A bucket in regular use is not evicted by many that are used only once.
func TestUsedBucketsAreKept(t *testing.T) {
	t.Parallel()
	l := newTest(t, func(o *Options) { o.Now = newClock().Now })
	l.store.max = 100
	limit := perSecond("r", ScopeUser, 1, 1000)
	for i := range 1000 {
		admitted(t, l, 1, Bucket{Limit: limit, Key: fmt.Sprint("once", i)}, Bucket{Limit: limit, Key: "often"})
	}
	if got := admitted(t, l, 1000, Bucket{Limit: limit, Key: "often"}); got != 0 {
		t.Errorf("the bucket admits %d more, want 0", got)
	}
}

func TestKeys(t *testing.T) {
	t.Parallel()
	key := func(id, key string) string {
		q := newQuery()
		q.add("p:1:", &Bucket{Limit: perSecond(id, ScopeUser, 1, 1), Key: key}, 0, time.Time{})
		return string(q.key(0))
	}
	f := func(id, k, want string) {
		t.Helper()
		t.Run(testutil.CaseName(id, k), func(t *testing.T) {
			t.Helper()
			if got := key(id, k); got != want {
				t.Errorf("key of %q, %q is %q, want %q", id, k, got, want)
			}
		})
	}
	f("r", "ann", "p:1:{r:ann}")
	f("a:b", "c", "p:1:{a%3Ab:c}")
	f("a", "b:c", "p:1:{a:b:c}")
	f("r", "\x00\r\n", "p:1:{r:\x00\r\n}")
	f("r", strings.Repeat("x", 128), "p:1:{r:"+strings.Repeat("x", 128)+"}")
	long := key("r", strings.Repeat("x", 129))
	if len(long) > 80 || !strings.HasPrefix(long, "p:1:{r:sha256:") {
		t.Errorf("key of a long name is %q, want a hash", long)
	}
	forged := strings.TrimSuffix(strings.TrimPrefix(long, "p:1:{r:"), "}")
	if key("r", forged) == long {
		t.Errorf("the name %q leads to the bucket of another", forged)
	}
	if key("r", strings.Repeat("x", 129)) == key("r", strings.Repeat("x", 130)) {
		t.Error("two long names share a bucket")
	}
}

func TestClusterSize(t *testing.T) {
	t.Parallel()
	size, departed := 3, 0
	c := newClusterSize(Options{Size: func() int { return size }, Departed: func() int { return departed }})
	sec := instant(time.Second)
	expect := func(at instant, n int, hold bool, want int) {
		t.Helper()
		size = n
		if got := c.get(at, hold); got != want {
			t.Errorf("at %d s with %d members (hold %v): got %d, want %d", at/sec, n, hold, got, want)
		}
	}
	expect(1*sec, 5, false, 5)
	expect(1*sec+1, 9, false, 9) // growth counts at once
	expect(2*sec, 2, false, 5)
	expect(60*sec, 2, false, 5)
	expect(62*sec, 2, false, 2) // the five members were last seen more than a minute ago
	expect(63*sec, 4, true, 4)
	expect(70*sec, 1, true, 4)
	expect(500*sec, 1, true, 4) // does not shrink
	departed++
	expect((500 * sec).add(sizeRefresh), 1, true, 3) // unless a member announces that it is leaving
	expect(501*sec, 6, true, 6)                      // but it may grow
	expect(502*sec, 1, false, 6)
	expect(562*sec, 1, false, 1)
	expect(563*sec, 100_000, false, redisclient.MaxMembers)
}
