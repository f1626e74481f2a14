package proxy

import (
	"context"
	"encoding/binary"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// Values of balance and hash_by.
const (
	balanceP2C        = "p2c"
	balanceRoundRobin = "round_robin"
	balanceHash       = "hash"

	hashByIP     = "ip"
	hashByUser   = "user"
	hashByHeader = "header:" // followed by the header name
)

// routeUpstream is one upstream of a route. Several routes can share its pool.
type routeUpstream struct {
	pool    *backendPool
	address address
	weight  int
	// isBackup means that requests only go here while no other upstream of the route is available.
	isBackup     bool
	accountLimit *accountLimit
}

// candidate is a backend with the weight it has in one route.
type candidate struct {
	*backend
	upstream  *routeUpstream
	weight    int
	wrrCredit int // for weighted round robin; guarded by candidateSet.mu
}

// candidateSet holds all backends of a route. It is replaced when addresses change.
type candidateSet struct {
	lists        []*[]*backend // the lists it was built from, to detect changes
	all          []*candidate
	equalWeights bool
	primaries    int // how many of them are not backups

	mu sync.Mutex
}

// loadCandidates returns the current backends. The set is empty until a name is resolved.
func (u *Forwarder) loadCandidates() *candidateSet {
	set := u.cachedCandidates.Load()
	if set == nil || !set.isCurrent(u.upstreams) {
		set = newCandidateSet(u.upstreams)
		u.cachedCandidates.Store(set)
	}
	return set
}

func newCandidateSet(upstreams []routeUpstream) *candidateSet {
	set := &candidateSet{equalWeights: true}
	for i := range upstreams {
		upstream := &upstreams[i]
		list := upstream.pool.current.Load()
		set.lists = append(set.lists, list)
		set.equalWeights = set.equalWeights && upstream.weight == upstreams[0].weight
		if !upstream.isBackup {
			set.primaries += len(*list)
		}
		for _, b := range *list {
			set.all = append(set.all, &candidate{backend: b, upstream: upstream, weight: upstream.weight})
		}
	}
	return set
}

func (set *candidateSet) isCurrent(upstreams []routeUpstream) bool {
	for i := range upstreams {
		if set.lists[i] != upstreams[i].pool.current.Load() {
			return false
		}
	}
	return true
}

// waitForCandidates returns at least one backend. If necessary it waits for the first DNS lookup,
// until the deadline. Backups are used without waiting if that lookup has failed.
func (u *Forwarder) waitForCandidates(ctx context.Context, deadline time.Time) (*candidateSet, error) {
	if set := u.loadCandidates(); set.primaries > 0 || len(set.all) > 0 && u.hasFailedLookups() {
		return set, nil
	}
	var err error
	for i := range u.upstreams {
		if err = u.upstreams[i].pool.waitResolved(ctx, deadline); err == nil {
			break
		}
	}
	if set := u.loadCandidates(); len(set.all) > 0 {
		return set, nil
	}
	return nil, err
}

// hasFailedLookups reports whether the last lookup of every upstream that is not a backup has failed. After a start, the first lookup is
// still running, which is no reason to use a backup.
func (u *Forwarder) hasFailedLookups() bool {
	return !slices.ContainsFunc(u.upstreams, func(r routeUpstream) bool { return !r.isBackup && !r.pool.dns.hasFailed() })
}

// The preference of a backend for the next attempt, best first.
const (
	prefUntried         uint8 = iota // not tried yet, has a free connection
	prefSaturated                    // not tried yet, all connections in use
	prefBackup                       // as prefUntried, but a backup
	prefSaturatedBackup              // as prefSaturated, but a backup
	prefAfterBackup                  // available, but a backup should get the request
	prefRetried                      // already tried for this request
	prefUnhealthy                    // unhealthy while others are healthy
)

// pick selects a backend of the best preference whose breaker admits the request. If all
// backends are unhealthy, health checks are ignored, because the checks are then more likely to be
// wrong than all backends down.
func (f *forwardCall) pick(set *candidateSet) (*candidate, breaker.Ticket, bool) {
	var stack [16]*candidate
	var preferenceStack [16]uint8
	input := pickInput{key: f.keyHash, rand: f.backends.options.Rand}
	if f.config.Balance == balanceRoundRobin && set.equalWeights {
		input.rrOffset = f.rrOffset.Add(1) - 1
	}
	noneHealthy := !slices.ContainsFunc(set.all, func(c *candidate) bool { return !c.unhealthy.Load() })
	if noneHealthy {
		set.all[0].pool.metrics.panicPicks.Inc()
	}
	preferences := preferenceStack[:0]
	for _, c := range set.all { // only once: a backend whose preference changes in between would be skipped
		preferences = append(preferences, f.preference(c, noneHealthy))
	}
	for preference := prefUntried; preference < prefUnhealthy; preference++ {
		candidates := stack[:0]
		for i, c := range set.all {
			if preferences[i] == preference {
				candidates = append(candidates, c)
			}
		}
		for len(candidates) > 0 {
			i := f.selectBackend(set, candidates, input)
			if ticket, ok := f.admit(candidates[i].backend); ok {
				return candidates[i], ticket, true
			}
			candidates = slices.Delete(candidates, i, i+1)
		}
	}
	return nil, breaker.Ticket{}, false
}

func (f *forwardCall) admit(b *backend) (t breaker.Ticket, ok bool) {
	client := f.ex.Client.LimitAddr
	if !b.breaker.AdmitsAll() && b.clients.mustYield(client, f.backends.options.Now()) {
		return breaker.Ticket{}, false
	}
	if f.isUpload {
		t, ok = b.breaker.AdmitUpload()
	} else {
		t, ok = b.breaker.Admit()
	}
	if !ok {
		b.clients.reject(client, f.backends.options.Now())
	}
	return t, ok
}

func (f *forwardCall) preference(c *candidate, noneHealthy bool) uint8 {
	preference := prefUntried
	switch {
	case !noneHealthy && c.unhealthy.Load():
		return prefUnhealthy
	case f.wasTried(c.backend):
		return prefRetried
	case c.conns.isFull():
		preference = prefSaturated
	}
	if f.hasBackups {
		return f.preferenceWithBackups(c, preference)
	}
	return preference
}

func (f *forwardCall) preferenceWithBackups(c *candidate, preference uint8) uint8 {
	now := f.backends.options.Now()
	switch {
	case c.upstream.isBackup:
		return preference + prefBackup
	case f.onlyBackups:
		return prefRetried
	case c.upstream.accountLimit.appliesTo(f.ex.Client.LimitAddr, now), c.slowStartShare(now) < f.backends.options.Rand():
		return prefAfterBackup
	}
	return preference
}

// pickInput holds the inputs of the load balancing algorithms.
type pickInput struct {
	rrOffset uint32         // for round_robin
	key      uint64         // for hash
	rand     func() float64 // for p2c
}

// selectBackend returns the index of the selected candidate. There must be at least one.
func (u *Forwarder) selectBackend(set *candidateSet, candidates []*candidate, input pickInput) int {
	switch {
	case len(candidates) == 1:
		return 0
	case u.config.Balance == balanceRoundRobin && set.equalWeights:
		return int(input.rrOffset % uint32(len(candidates)))
	case u.config.Balance == balanceRoundRobin:
		return set.smoothWeightedRR(candidates)
	case u.config.Balance == balanceHash:
		return rendezvous(candidates, input.key)
	default:
		return powerOfTwoChoices(candidates, input.rand)
	}
}

// powerOfTwoChoices picks two random backends by weight and selects the less loaded one. This is
// nearly as even as comparing all backends, and requests do not all go to the same one. If both
// have the same load, the first one is used. It is also used if the weights differ: otherwise, a
// backend with a small weight would mostly be idle, and get more than its share.
func powerOfTwoChoices(candidates []*candidate, rand func() float64) int {
	total := 0
	for _, c := range candidates {
		total += c.weight
	}
	first := pickByWeight(candidates, -1, rand()*float64(total))
	second := pickByWeight(candidates, first, rand()*float64(total-candidates[first].weight))
	a, b := candidates[first], candidates[second]
	if a.weight == b.weight && b.conns.inUse.Load() < a.conns.inUse.Load() {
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

// smoothWeightedRR is nginx's smooth weighted round robin. Weights 5, 1, 1 give the order a a b a c
// a a.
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

// rendezvous returns the backend with the highest score for the key. Scores depend only on the key
// and the address, so all nodes select the same backend, also if their versions differ. If a backend is added or removed, only
// its own keys move. Each backend receives keys in proportion to its weight (Schindelhauer and
// Schomaker, "Weighted distributed hash tables", 2005).
func rendezvous(candidates []*candidate, key uint64) int {
	best, bestHash := 0, uint64(0)
	var pair [16]byte
	binary.LittleEndian.PutUint64(pair[:8], key)
	for i, c := range candidates {
		binary.LittleEndian.PutUint64(pair[8:], c.id)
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
	return score(a, weightA) > score(b, weightB)
}

func score(hashed uint64, weight int) float64 {
	// 52 bits make the fraction exact, and never 0 or 1.
	fraction := (float64(hashed>>12) + 0.5) / (1 << 52)
	return float64(weight) / -math.Log(fraction)
}

// hashKey returns the key for Balance hash. Without the configured user or header it uses the
// client IP.
func (u *Forwarder) hashKey(ex *Exchange) uint64 {
	switch name, isHeader := strings.CutPrefix(u.config.HashBy, hashByHeader); {
	case isHeader:
		if value := ex.Request.Header.Peek(name); len(value) > 0 {
			return xxhash.Sum64(value)
		}
	case u.config.HashBy == hashByUser && ex.Client.User != "":
		return xxhash.Sum64String(ex.Client.User)
	}
	address := ex.Client.IP.As16()
	return xxhash.Sum64(address[:])
}
