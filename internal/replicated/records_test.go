package replicated

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestSetAtMakesNoRecordNewer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, 2, false, MapOptions{Name: "m", Capacity: 1, KeepNewest: true})
		a, b, at := c.nodes[0], c.nodes[1], time.Now()
		a.SetAt("new", []byte("2"), at.Add(time.Microsecond))
		time.Sleep(time.Hour)
		b.SetAt("new", []byte("2"), at.Add(time.Microsecond))
		b.SetAt("old", []byte("1"), at)
		if b.Get("old") != nil || a.currentDigests() != b.currentDigests() {
			t.Errorf("the nodes have %v and %v, want the same entry", a.index, b.index)
		}
	})
}

func TestMapThatSkipsRedis(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, 1, true, MapOptions{Name: "m", Capacity: 1, SkipsRedis: true})
		n := c.nodes[0]
		n.SetAt("key", []byte("value"), time.Now())
		if isLoaded, err := n.IsLoaded(), n.group.Reconcile(t.Context()); !isLoaded || err != nil || c.redis.bytes > 0 {
			t.Errorf("loaded: %t, error: %v, %d bytes in Redis", isLoaded, err, c.redis.bytes)
		}
	})
}
