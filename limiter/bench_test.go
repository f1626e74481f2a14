package limiter

import (
	"context"
	"fmt"
	"runtime"
	"testing"
)

// threeBuckets returns the buckets of a request under a global limit, a limit per user and a limit per address. Each
// has the highest possible rate.
func threeBuckets() []Bucket {
	return []Bucket{
		{Limit: perSecond(Limit{ID: "all", Scope: ScopeGlobal, Rate: maxRate, Capacity: maxRate})},
		{Key: "user-4711", Limit: perSecond(Limit{ID: "route", Rate: maxRate, Capacity: maxRate})},
		{Key: "203.0.113.77", Limit: perSecond(Limit{ID: "route2", Scope: ScopeIP, Rate: maxRate, Capacity: maxRate})},
	}
}

// BenchmarkCheck measures a check of three buckets for each way to decide without a call. The clock stands still, so
// that nothing expires.
func BenchmarkCheck(b *testing.B) {
	measure := func(b *testing.B, node *Limiter, buckets []Bucket, wantSource Source) {
		if got := node.Check(b.Context(), buckets, nil); got.Source != wantSource {
			b.Fatalf("got %+v, want %s", got, wantSource)
		}

		b.ReportAllocs()
		for b.Loop() {
			node.Check(b.Context(), buckets, nil)
		}
	}

	b.Run("local", func(b *testing.B) {
		node := startNode(b, Options{Now: newClock().Now})
		measure(b, node, threeBuckets(), SourceLocal)
	})

	b.Run("lease", func(b *testing.B) {
		node := startNode(b, Options{Redis: NewFakeRedis(b).NewClient(), Now: newClock().Now})
		buckets := threeBuckets()
		sendRequests(b, node, 50, buckets...) // so that each bucket has a lease
		for stored := range node.store.buckets.All() {
			stored.lease.tokens = 1 << 40 // never runs out
		}

		measure(b, node, buckets, SourceLease)
	})

	b.Run("deny_cache", func(b *testing.B) {
		node := startNode(b, Options{Redis: NewFakeRedis(b).NewClient(), Now: newClock().Now})
		buckets := threeBuckets()
		buckets[1].Limit = perSecond(Limit{ID: "empty", Rate: 1, Capacity: 1})
		sendRequests(b, node, 2, buckets...) // empties that bucket, and the node knows it

		measure(b, node, buckets, SourceDeny)
	})
}

// BenchmarkRedis measures concurrent checks in Redis. The server runs in this process and takes most of the time.
func BenchmarkRedis(b *testing.B) {
	node := NewFakeRedis(b).startNode(b)
	buckets := threeBuckets()
	for i := range buckets {
		buckets[i].Limit.Strict = true // no leases, so each check calls Redis
	}

	b.ReportAllocs()
	b.SetParallelism(32)
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			node.Check(context.Background(), buckets, nil)
		}
	})

	b.ReportMetric(countPipelines(node)/float64(b.N), "writes/op")
}

// BenchmarkMillionKeys checks a million users. The memory that their buckets use is bounded.
func BenchmarkMillionKeys(b *testing.B) {
	heapBytes := func() uint64 {
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return stats.HeapAlloc
	}
	limit := perSecond(Limit{ID: "route", Rate: 1000, Capacity: 1000})

	for b.Loop() {
		before := heapBytes()
		node := startNode(b, Options{})
		for i := range 1_000_000 {
			user := fmt.Sprintf("%036d", i) // as long as a UUID
			node.Check(b.Context(), []Bucket{{Key: user, Limit: limit}}, nil)
		}

		b.ReportMetric(float64(heapBytes()-before)/(1<<20), "MiB")
		runtime.KeepAlive(node)
	}
}
