package proxy

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// Values of balance.
const (
	balanceP2C        = "p2c"
	balanceRoundRobin = "round_robin"
	balanceHash       = "hash"
)

// pick selects the backend of the next attempt, whether that is the first one or a retry. It takes the best rank that
// has a candidate whose breaker admits the request, and lets the setting balance choose within that rank.
func (f *forwardCall) pick() (*candidate, pool.Ticket, error) {
	set, err := f.waitForCandidates()
	if err != nil {
		return nil, pool.Ticket{}, err
	}
	f.candidates = set
	// If all backends are unhealthy, the checks are more likely to be wrong than all backends down.
	ignoreHealth := !slices.ContainsFunc(set.all, (*candidate).IsHealthy)
	if ignoreHealth {
		set.all[0].upstream.Metrics.PanicPicks.Inc()
	}
	ranks := make([]rank, 0, 16)
	for _, c := range set.all { // only once: a backend whose rank changes in between would be skipped
		ranks = append(ranks, f.rankOf(c, ignoreHealth))
	}
	var key uint64
	if f.config.Balance == balanceHash {
		key = f.ex.hash()
	} else if f.config.Balance == balanceRoundRobin && set.equalWeights {
		key = uint64(f.rrOffset.Add(1) - 1)
	}
	for r := range rankUnhealthy {
		candidates := make([]*candidate, 0, 16)
		for i, c := range set.all {
			if ranks[i] == r {
				candidates = append(candidates, c)
			}
		}
		for len(candidates) > 0 {
			i := f.balance(set, candidates, key)
			if ticket, ok := candidates[i].Admit(f.ex.Client.LimitAddr, f.isUpload); ok {
				return candidates[i], ticket, nil
			}
			candidates = slices.Delete(candidates, i, i+1)
		}
	}
	wait := time.Duration(math.MaxInt64)
	for _, c := range set.all {
		wait = min(wait, c.Breaker.RetryAt().Sub(f.now()))
	}
	open := &OpenError{Upstream: f.Name(), RetryAfter: max(wait, time.Second), settings: f.upstreams[0].BreakerConfig()}
	return nil, pool.Ticket{}, open
}

// rank orders the candidates for the next attempt, best first.
type rank uint8

const (
	rankUntried         rank = iota // not tried yet, has a free connection
	rankSaturated                   // not tried yet, all connections in use
	rankBackup                      // as rankUntried, but a backup
	rankSaturatedBackup             // as rankSaturated, but a backup
	rankAfterBackup                 // available, but a backup should get the request
	rankLastResort                  // already tried for this request, or not a backup although onlyBackups is set
	rankUnhealthy                   // never selected
)

func (f *forwardCall) rankOf(c *candidate, ignoreHealth bool) rank {
	switch {
	case !ignoreHealth && !c.IsHealthy():
		return rankUnhealthy
	case f.wasTried(c):
		return rankLastResort
	case c.upstream.isBackup && c.Conns.IsFull():
		return rankSaturatedBackup
	case c.upstream.isBackup:
		return rankBackup
	case f.onlyBackups:
		return rankLastResort
	// The addresses of a provider fail together.
	case f.hasBackups && f.isLastRetry() && c.upstream == f.current.upstream,
		f.hasBackups && c.upstream.AccountLimit.AppliesTo(f.ex.Client.LimitAddr, f.now()),
		f.hasBackups && c.SlowStartShare(f.now()) < f.rand():
		return rankAfterBackup
	case c.Conns.IsFull():
		return rankSaturated
	}
	return rankUntried
}

// candidate is a backend as one route uses it.
type candidate struct {
	*pool.Backend
	upstream  *routeUpstream
	transport transport.Transport
	weight    int
	latency   peakEWMA // for p2c
	wrrCredit int      // for weighted round robin; guarded by candidateSet.mu
}

// candidateSet holds all backends of a route. It is replaced when addresses change.
type candidateSet struct {
	lists        []*[]*pool.Backend // the lists it was built from, to detect changes
	all          []*candidate       // backups last
	equalWeights bool
	created      time.Time

	mu sync.Mutex
}

// loadCandidates returns the current backends. The set is empty until a name is resolved.
func (f *Forwarder) loadCandidates() *candidateSet {
	isCurrent := func(list *[]*pool.Backend, u routeUpstream) bool { return list == u.Backends() }
	if set := f.cachedCandidates.Load(); set != nil && slices.EqualFunc(set.lists, f.upstreams, isCurrent) {
		return set
	}
	set := &candidateSet{equalWeights: true, created: time.Now()}
	for i := range f.upstreams {
		u := &f.upstreams[i]
		list := u.Backends()
		set.lists = append(set.lists, list)
		set.equalWeights = set.equalWeights && u.weight == f.upstreams[0].weight
		for _, b := range *list {
			set.all = append(set.all, &candidate{Backend: b, upstream: u, transport: u.Transport(b), weight: u.weight})
		}
	}
	f.cachedCandidates.Store(set)
	return set
}

// waitForCandidates returns at least one backend. If necessary it waits for a DNS lookup, until the deadline. Backups
// are used without waiting only if the lookups of all other upstreams have failed. After a start, the first lookup is
// still running, which is no reason to use a backup.
func (f *forwardCall) waitForCandidates() (*candidateSet, error) {
	mayResolve := func(u routeUpstream) bool { return !u.isBackup && u.LookupError() == nil }
	set := f.loadCandidates()
	if len(set.all) > 0 && (!set.all[0].upstream.isBackup || !slices.ContainsFunc(f.upstreams, mayResolve)) {
		return set, nil
	}
	ctx, cancel := context.WithDeadline(f.ctx, f.deadline)
	defer cancel()
	var err error
	for _, u := range f.upstreams {
		if err = u.WaitResolved(ctx); err == nil {
			break
		}
		err = fmt.Errorf("cannot resolve %s: %w: %w", u.Address.Host, ErrNoBackend, err)
	}
	if set = f.loadCandidates(); len(set.all) > 0 {
		return set, nil
	}
	return nil, err
}

// balance returns the index of one of the candidates. key is the hash of the request, or its number for round robin.
func (f *Forwarder) balance(set *candidateSet, candidates []*candidate, key uint64) int {
	switch {
	case len(candidates) == 1:
		return 0
	case f.config.Balance == balanceRoundRobin && set.equalWeights:
		return int(key % uint64(len(candidates)))
	case f.config.Balance == balanceRoundRobin:
		return set.smoothWeightedRR(candidates)
	case f.config.Balance == balanceHash:
		return rendezvous(candidates, key)
	}
	return powerOfTwoChoices(candidates, f.rand, set.now())
}

// powerOfTwoChoices picks two random backends by weight and selects the cheaper one. This is
// nearly as even as comparing all backends, and requests do not all go to the same one. If both
// have the same cost, the first one is used. It is also used if the weights differ: otherwise, a
// backend with a small weight would mostly be idle, and get more than its share.
func powerOfTwoChoices(candidates []*candidate, rand func() float64, now time.Duration) int {
	total := 0
	for _, c := range candidates {
		total += c.weight
	}
	first := pickByWeight(candidates, -1, rand()*float64(total))
	second := pickByWeight(candidates, first, rand()*float64(total-candidates[first].weight))
	a, b := candidates[first], candidates[second]
	if a.weight == b.weight && b.isCheaperThan(a, now) {
		return second
	}
	return first
}

// pickByWeight returns the backend at position at, where each backend covers a range as long as
// its weight. It skips one index.
func pickByWeight(candidates []*candidate, skip int, at float64) int {
	last := 0
	for i, c := range candidates {
		if i == skip {
			continue
		}
		last = i
		if at -= float64(c.weight); at < 0 {
			break
		}
	}
	return last
}

// smoothWeightedRR is nginx's smooth weighted round robin. Weights 5, 1, 1 give the order a a b a c a a.
func (set *candidateSet) smoothWeightedRR(candidates []*candidate) int {
	set.mu.Lock()
	defer set.mu.Unlock()
	best, total := 0, 0
	for i, c := range candidates {
		c.wrrCredit += c.weight
		total += c.weight
		if c.wrrCredit > candidates[best].wrrCredit {
			best = i
		}
	}
	candidates[best].wrrCredit -= total
	return best
}

// rendezvous returns the backend with the highest score for the key. Scores depend only on the key and the address, so
// all nodes select the same backend, even if their versions differ. If a backend is added or removed, only its own keys
// move. Each backend receives keys in proportion to its weight (Schindelhauer and Schomaker,
// "Weighted distributed hash tables", 2005).
func rendezvous(candidates []*candidate, key uint64) int {
	best, bestHash := 0, uint64(0)
	var pair [16]byte
	binary.LittleEndian.PutUint64(pair[:8], key)
	for i, c := range candidates {
		binary.LittleEndian.PutUint64(pair[8:], c.ID)
		hashed := xxhash.Sum64(pair[:])
		if i == 0 || hasHigherScore(hashed, c.weight, bestHash, candidates[best].weight) {
			best, bestHash = i, hashed
		}
	}
	return best
}

// hasHigherScore compares two hashes with their weights. For equal weights it avoids the logarithm.
func hasHigherScore(a uint64, weightA int, b uint64, weightB int) bool {
	if weightA == weightB {
		return a > b
	}
	score := func(hashed uint64, weight int) float64 {
		fraction := (float64(hashed>>12) + 0.5) / (1 << 52) // 52 bits make it exact, and never 0 or 1
		return float64(weight) / -math.Log(fraction)
	}
	return score(a, weightA) > score(b, weightB)
}

// hash returns the key for Balance hash.
func (ex *Exchange) hash() uint64 {
	if ex.HashKey != "" {
		return xxhash.Sum64String(ex.HashKey)
	}
	address := ex.Client.IP.As16()
	return xxhash.Sum64(address[:])
}
