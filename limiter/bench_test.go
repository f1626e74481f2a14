package limiter

import (
	"context"
	"fmt"
	"runtime"
	"testing"
)

func threeBuckets(rate int) []Bucket {
	return []Bucket{
		{Limit: perSecond("all", ScopeGlobal, rate, rate)},
		{Limit: perSecond("route", ScopeUser, rate, rate), Key: "user-4711"},
		{Limit: perSecond("route2", ScopeIP, rate, rate), Key: "203.0.113.77"},
	}
}

// BenchmarkCheck measures a check of three buckets for each decision source.
func BenchmarkCheck(b *testing.B) {
	type benchCase struct {
		want      Source
		prepare   func(*Limiter, []Bucket)
		withRedis bool
	}
	f := func(tc benchCase) {
		b.Run(tc.want.String(), func(b *testing.B) {
			l := newTest(b, func(o *Options) {
				if tc.withRedis {
					NewFakeRedis(b).Use(o)
				}
				o.Now = newClock().Now // the clock does not advance, so nothing expires
			})
			buckets := threeBuckets(100_000)
			tc.prepare(l, buckets)
			if d := l.Check(b.Context(), buckets, nil); d.Source != tc.want {
				b.Fatalf("got %+v, want %s", d, tc.want)
			}
			b.ReportAllocs()
			for b.Loop() {
				l.Check(b.Context(), buckets, nil)
			}
		})
	}

	f(benchCase{want: SourceLocal, prepare: func(*Limiter, []Bucket) {}})
	f(benchCase{
		want: SourceLease,
		prepare: func(l *Limiter, buckets []Bucket) {
			admitted(b, l, 50, buckets...)
			for bucket := range l.store.buckets.All() {
				bucket.lease.tokens = 1 << 40
			}
		},
		withRedis: true,
	})
	f(benchCase{
		want: SourceDeny,
		prepare: func(l *Limiter, buckets []Bucket) {
			buckets[1].Limit = perSecond("empty", ScopeUser, 1, 1)
			admitted(b, l, 2, buckets...)
		},
		withRedis: true,
	})
}

// BenchmarkRedis measures concurrent checks in Redis. The server runs in this process and takes most of the time.
func BenchmarkRedis(b *testing.B) {
	l := newTest(b, NewFakeRedis(b).Use)
	buckets := threeBuckets(100_000)
	for i := range buckets {
		buckets[i].Limit.Strict = true
	}
	b.ReportAllocs()
	b.SetParallelism(32)
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			l.Check(context.Background(), buckets, nil)
		}
	})
	b.ReportMetric(writes(l)/float64(b.N), "writes/op")
}

// BenchmarkMillionKeys checks a million users. The memory that their buckets use is bounded.
func BenchmarkMillionKeys(b *testing.B) {
	heap := func() uint64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	limit := perSecond("route", ScopeUser, 1000, 1000)
	for b.Loop() {
		before := heap()
		l := newTest(b, nil)
		for i := range 1_000_000 {
			l.Check(b.Context(), []Bucket{{Limit: limit, Key: fmt.Sprintf("%036d", i)}}, nil) // as long as a UUID
		}
		b.ReportMetric(float64(heap()-before)/(1<<20), "MiB")
		runtime.KeepAlive(l)
	}
}
