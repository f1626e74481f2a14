package proxy

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// candidatesOf returns idle backends whose last response was a success.
func candidatesOf(n int) (out []*candidate) {
	for i := range n {
		addr := fmt.Sprintf("192.0.2.%d:80", i)
		b := &pool.Backend{
			Addr:  addr,
			ID:    xxhash.Sum64String(addr),
			Conns: pool.NewConnLimiter(pool.ConnectionsConfig{Max: 1000}, nil),
		}
		out = append(out, &candidate{Backend: b})
		out[i].hasSucceeded.Store(true)
	}
	return out
}

func upstreamsOf(weights ...int) (out []*routeUpstream) {
	for i, w := range weights {
		u := &pool.Upstream{Pool: &pool.Pool{Name: fmt.Sprintf("192.0.2.%d:80", i)}}
		out = append(out, &routeUpstream{Upstream: u, weight: w, rotation: &rotation{}})
	}
	return out
}

// shares returns the percentage of choices for each backend.
func shares(count, n int, choose func(i int) int) []float64 {
	out := make([]float64, count)
	for i := range n {
		out[choose(i)] += 100 / float64(n)
	}
	return out
}

func near(t *testing.T, what string, got []float64, want ...float64) {
	t.Helper()
	for i := range want {
		if math.Abs(got[i]-want[i]) > 2 {
			t.Errorf("%s: got %.1f, want about %v", what, got, want)
			return
		}
	}
}

func TestUpstreamsAreChosenByWeight(t *testing.T) {
	t.Parallel()

	type testCase struct {
		weights     []int
		wantPercent []float64
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.weights), func(t *testing.T) {
			t.Helper()
			upstreams := upstreamsOf(tc.weights...)
			near(t, "hash", shares(len(tc.weights), 20_000, func(i int) int {
				return slices.Index(upstreams, rendezvous(upstreams, xxhash.Sum64String(fmt.Sprint("user", i))))
			}), tc.wantPercent...)
			near(t, "round robin", shares(len(tc.weights), 20_000, func(int) int {
				chosen, _ := new(Forwarder).smoothWeightedRR(upstreams)
				return slices.Index(upstreams, chosen)
			}), tc.wantPercent...)
		})
	}

	f(testCase{weights: []int{1, 1}, wantPercent: []float64{50, 50}})
	f(testCase{weights: []int{1, 1, 1, 1}, wantPercent: []float64{25, 25, 25, 25}})
	f(testCase{weights: []int{3, 1}, wantPercent: []float64{75, 25}})
	f(testCase{weights: []int{5, 1, 4}, wantPercent: []float64{50, 10, 40}})
	f(testCase{weights: []int{1000, 1}, wantPercent: []float64{99.9, 0.1}})
}

// These requests do not end, so they show how p2c spreads load.
func TestP2CSpreadsLoadEvenly(t *testing.T) {
	t.Parallel()
	f := &Forwarder{rand: rand.New(rand.NewPCG(1, 2)).Float64}
	candidates := candidatesOf(8)
	for range 800 {
		// The limit is not reached.
		_, _ = candidates[f.twoChoices(candidates)].Conns.Acquire(t.Context(), netip.Addr{}, 0)
	}
	for i, c := range candidates {
		if got := c.Conns.InUse(); got < 90 || got > 110 {
			t.Errorf("backend %d has %d requests, want about 100", i, got)
		}
	}
}

func TestP2CAvoidsTheBusyBackend(t *testing.T) {
	t.Parallel()
	f := &Forwarder{rand: rand.New(rand.NewPCG(1, 2)).Float64}
	candidates := candidatesOf(3)
	_, _ = candidates[0].Conns.Acquire(t.Context(), netip.Addr{}, 0) // the limit is not reached
	near(t, "one of two", shares(2, 1000, func(int) int { return f.twoChoices(candidates[:2]) }), 0, 100)
	near(t, "one of three", shares(3, 20_000, func(int) int { return f.twoChoices(candidates) }), 0)
}

func TestWeightedRoundRobinIsSmooth(t *testing.T) {
	t.Parallel()
	upstreams := upstreamsOf(5, 1, 1)
	var order strings.Builder
	for range 14 {
		chosen, _ := new(Forwarder).smoothWeightedRR(upstreams)
		order.WriteByte("abc"[slices.Index(upstreams, chosen)])
	}
	if got := order.String(); got != "aabacaaaabacaa" {
		t.Errorf("got %s", got)
	}
}

// When a backend is removed, only its keys move. When one is added, only its share of the keys moves.
func TestHashMovesFewKeys(t *testing.T) {
	t.Parallel()
	const keys = 10_000

	type testCase struct {
		before    []*candidate
		after     []*candidate
		wantShare float64
		mayMove   func(from, to *candidate) bool
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.wantShare), func(t *testing.T) {
			t.Helper()
			moved := 0
			for i := range keys {
				key := xxhash.Sum64String(fmt.Sprint("key", i))
				from := rendezvous(tc.before, key)
				to := rendezvous(tc.after, key)
				if from == to {
					continue
				}
				moved++
				if !tc.mayMove(from, to) {
					t.Fatalf("key %d moved from %s to %s", i, from.Addr, to.Addr)
				}
			}
			if share := float64(moved) / keys; math.Abs(share-tc.wantShare) > 0.02 {
				t.Errorf("%.3f of the keys moved, want about %.3f", share, tc.wantShare)
			}
		})
	}

	ten := candidatesOf(10)
	f(testCase{
		before:    ten,
		after:     ten[:9],
		wantShare: 0.1,
		mayMove:   func(from, _ *candidate) bool { return from == ten[9] },
	})
	f(testCase{
		before:    ten[:9],
		after:     ten,
		wantShare: 0.1,
		mayMove:   func(_, to *candidate) bool { return to == ten[9] },
	})
	reversed := slices.Clone(ten)
	slices.Reverse(reversed)
	f(testCase{before: ten, after: reversed, wantShare: 0})
}

// All nodes of a cluster must choose the same backend, even if their versions differ.
func TestHashIsStable(t *testing.T) {
	t.Parallel()
	chosen := ""
	upstreams := upstreamsOf(1, 1, 2)
	for i := range 20 {
		key := xxhash.Sum64String(fmt.Sprint("user", i))
		chosen += strconv.Itoa(slices.Index(upstreams, rendezvous(upstreams, key)))
	}
	if chosen != "21111212010200200222" {
		t.Errorf("got %s", chosen)
	}
}

func TestHashKey(t *testing.T) {
	t.Parallel()
	ex := newExchange(t, get("/"))
	address := netip.MustParseAddr("203.0.113.9").As16()
	if got := ex.hash(); got != xxhash.Sum64(address[:]) {
		t.Errorf("without a key: got %x, want the hash of the address", got)
	}
	ex.HashKey = "alice"
	if got := ex.hash(); got != xxhash.Sum64String("alice") {
		t.Errorf("got %x, want the hash of the key", got)
	}
}

// One backend is busy, and the breaker of the other one is open. A connection of the busy one becomes free while a
// backend is selected.
func TestConnectionBecomesFreeDuringSelection(t *testing.T) {
	t.Parallel()
	var release func()
	w := newFakeNetwork(backendA, backendB)
	b := newTestProxy(t, pool.Options{
		Dial: w.dial,
		Now: func() time.Time {
			if release != nil {
				release()
			}
			return time.Now()
		},
	})
	upstreams := several(WeightedURL{URL: "http://" + backendA}, WeightedURL{URL: "http://" + backendB})
	u := b.Forwarder("", configFor("", upstreams))
	if _, err := b.Override(backendB, "open", time.Hour); err != nil {
		t.Fatal(err)
	}
	u.config.Connections = &pool.ConnectionsConfig{Max: 1}
	b.Retain([]*Forwarder{b.Forwarder("", u.config)})
	busy := u.loadCandidates().all[0].Conns
	if _, err := busy.Acquire(t.Context(), netip.Addr{}, 0); err != nil {
		t.Fatal(err)
	}
	release = sync.OnceFunc(func() { busy.Release(netip.Addr{}) })
	if res := forward(t, u, newExchange(t, get("/"))); res.Upstream != backendA {
		t.Errorf("served by %s", res.Upstream)
	}
}

func BenchmarkChoose(b *testing.B) {
	candidates := candidatesOf(8)
	for _, policy := range []string{balanceP2C, balanceRoundRobin, balanceHash} {
		u := &forwardCall{
			Forwarder: &Forwarder{config: UpstreamConfig{Balance: policy}, rand: rand.Float64},
			ex:        &Exchange{},
		}
		b.Run(policy, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				u.balance(candidates, u.turns.Add(1))
			}
		})
	}
}
