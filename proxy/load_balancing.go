package proxy

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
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
// has a candidate whose breaker admits the request, an upstream within that rank if they have weights, and then
// lets the setting balance choose a backend.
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
	turn := f.turns.Add(1) - 1
	for r := range rankUnhealthy {
		candidates := make([]*candidate, 0, 16)
		for i, c := range set.all {
			if ranks[i] == r {
				candidates = append(candidates, c)
			}
		}
		for len(candidates) > 0 {
			start, end, turn := f.pickUpstream(candidates, turn)
			if c, ticket := f.pickAdmitted(candidates[start:end], turn); c != nil {
				return c, ticket, nil
			}
			candidates = slices.Delete(candidates, start, end)
		}
	}

	// Before a client is turned away because of the failures of others, it gets a trial. A retry has had its chance.
	if f.result.Tries == 0 {
		for _, c := range set.all {
			if ticket, ok := c.AdmitTrial(f.poolRequest()); ok {
				return c, ticket, nil
			}
		}
	}

	wait := time.Duration(math.MaxInt64)
	for _, c := range set.all {
		wait = min(wait, c.Breaker.RetryAt().Sub(f.now()))
	}
	open := &OpenError{Upstream: f.Name(), RetryAfter: max(wait, time.Second), settings: f.upstreams[0].BreakerConfig()}
	return nil, pool.Ticket{}, open
}

// pickAdmitted returns nil if no breaker admits the request. It overwrites the candidates.
func (f *forwardCall) pickAdmitted(candidates []*candidate, turn uint32) (*candidate, pool.Ticket) {
	for len(candidates) > 0 {
		i := f.balance(candidates, turn)
		if ticket, ok := candidates[i].Admit(f.poolRequest()); ok {
			return candidates[i], ticket
		}
		candidates = slices.Delete(candidates, i, i+1)
	}
	return nil, pool.Ticket{}
}

// poolRequest describes the request for the circuit breakers.
func (f *forwardCall) poolRequest() pool.Request {
	ex := f.ex
	return pool.Request{
		Client:   ex.Client.LimitAddr,
		Target:   xxhash.Sum64(ex.Request.Header.Method()) ^ xxhash.Sum64String(ex.Path) ^ xxhash.Sum64String(ex.Query),
		IsUpload: f.isUpload,
	}
}

// rank orders the candidates for the next attempt, best first.
type rank uint8

const (
	rankUntried         rank = iota // not tried yet, has a free connection
	rankSaturated                   // not tried yet, all connections in use
	rankUnchecked                   // not tried yet, and has not passed a health check
	rankBackup                      // as rankUntried, but a backup
	rankSaturatedBackup             // as rankSaturated or rankUnchecked, but a backup
	rankAfterBackup                 // available, but a backup or another account should get the request
	rankLastResort                  // already tried for this request, or not a backup although onlyBackups is set
	rankUnhealthy                   // never selected
)

func (f *forwardCall) rankOf(c *candidate, ignoreHealth bool) rank {
	isUnchecked := f.config.HealthCheck != nil && !c.HasPassed()
	switch {
	case !ignoreHealth && !c.IsHealthy():
		return rankUnhealthy
	case f.wasTried(c):
		return rankLastResort
	case c.upstream.isBackup && (isUnchecked || c.Conns.IsFull()):
		return rankSaturatedBackup
	case c.upstream.isBackup:
		return rankBackup
	case f.onlyBackups:
		return rankLastResort
	// The addresses of a provider fail together.
	case f.hasBackups && f.isLastRetry() && c.upstream == f.current.upstream,
		c.upstream.hasSharedAccount && c.upstream.AccountLimit.AppliesTo(f.ex.Client.LimitAddr, f.now()),
		f.hasBackups && c.SlowStartShare(f.now()) < f.rand():
		return rankAfterBackup
	case isUnchecked:
		return rankUnchecked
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

	track // for p2c
}

// candidateSet holds all backends of a route. It is replaced when addresses change.
type candidateSet struct {
	lists []*[]*pool.Backend // the lists it was built from, to detect changes
	all   []*candidate       // in the order of their upstreams, so backups are last
}

// loadCandidates returns the current backends. The set is empty until a name is resolved.
func (f *Forwarder) loadCandidates() *candidateSet {
	isCurrent := func(list *[]*pool.Backend, u routeUpstream) bool { return list == u.Backends() }
	old := f.cachedCandidates.Load()
	if slices.EqualFunc(old.lists, f.upstreams, isCurrent) {
		return old
	}
	set := &candidateSet{}
	for i := range f.upstreams {
		u := &f.upstreams[i]
		list := u.Backends()
		set.lists = append(set.lists, list)
		for _, b := range *list {
			if known := slices.IndexFunc(old.all, func(c *candidate) bool { return c.Backend == b }); known >= 0 {
				set.all = append(set.all, old.all[known]) // with its track
			} else {
				set.all = append(set.all, &candidate{Backend: b, upstream: u, transport: u.Transport(b)})
			}
		}
	}
	f.cachedCandidates.Store(set)
	return set
}

// waitForCandidates returns at least one backend. If necessary it waits for a DNS lookup, until the deadline. Backups
// are used without waiting only if the lookups of all other upstreams have failed. After a start, the first lookup is
// still running, which is no reason to use a backup until it is overdue.
func (f *forwardCall) waitForCandidates() (*candidateSet, error) {
	mayResolve := func(u routeUpstream) bool { return !u.isBackup && u.LookupError() == nil }
	set := f.loadCandidates()
	if len(set.all) > 0 && (!set.all[0].upstream.isBackup || !slices.ContainsFunc(f.upstreams, mayResolve)) {
		return set, nil
	}

	hasBackup := len(set.all) > 0
	var err error
	for _, u := range f.upstreams {
		end := f.deadline
		if dueAt := u.LookupDueAt(); hasBackup && dueAt.Before(end) {
			end = dueAt
		}

		ctx, cancel := context.WithDeadline(f.ctx, end)
		err = u.WaitResolved(ctx)
		cancel()
		if err == nil {
			break
		}
		err = fmt.Errorf("cannot resolve %s: %w: %w", u.Address.Host, ErrNoBackend, err)
	}
	if set = f.loadCandidates(); len(set.all) > 0 {
		return set, nil
	}
	return nil, err
}

// pickUpstream returns the range of the candidates that belong to one upstream, which it selects by weight. Without
// weights, all candidates compete. For round robin, it also returns the turn of the upstream, or else of the route.
func (f *forwardCall) pickUpstream(candidates []*candidate, turn uint32) (start, end int, _ uint32) {
	if !f.hasWeights {
		return 0, len(candidates), turn
	}
	upstreams := make([]*routeUpstream, 0, 16)
	for _, c := range candidates {
		upstreams = append(upstreams, c.upstream)
	}
	var chosen *routeUpstream
	if distinct := slices.Compact(slices.Clone(upstreams)); f.config.Balance == balanceHash {
		chosen = rendezvous(distinct, f.ex.hash())
	} else {
		chosen, turn = f.smoothWeightedRR(distinct)
	}
	start = slices.Index(upstreams, chosen)
	for end = start; end < len(upstreams) && upstreams[end] == chosen; {
		end++
	}
	return start, end, turn
}

// balance returns the index of one of the candidates.
func (f *forwardCall) balance(candidates []*candidate, turn uint32) int {
	switch {
	case len(candidates) == 1:
		return 0
	case f.config.Balance == balanceRoundRobin:
		return int(turn % uint32(len(candidates)))
	case f.config.Balance == balanceHash:
		return slices.Index(candidates, rendezvous(candidates, f.ex.hash()))
	}
	return f.twoChoices(candidates)
}

// smoothWeightedRR is nginx's smooth weighted round robin. Weights 5, 1, 1 give the order a a b a c a a.
func (f *Forwarder) smoothWeightedRR(upstreams []*routeUpstream) (best *routeUpstream, turn uint32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	best, total := upstreams[0], 0
	for _, u := range upstreams {
		u.credit += u.weight
		total += u.weight
		if u.credit > best.credit {
			best = u
		}
	}
	best.credit -= total
	best.turns++
	return best, best.turns
}

// hashTarget is an upstream or a backend. Its ID depends only on its address.
type hashTarget interface{ idAndWeight() (uint64, int) }

func (c *candidate) idAndWeight() (uint64, int)     { return c.ID, 1 }
func (u *routeUpstream) idAndWeight() (uint64, int) { return xxhash.Sum64String(u.Name), u.weight }

// rendezvous returns the target with the highest score for the key. Scores depend only on the key and the address, so
// all nodes select the same target, even if their versions differ. If a target is added or removed, only its own keys
// move. Each target receives keys in proportion to its weight (Schindelhauer and Schomaker, "Weighted distributed hash
// tables", 2005).
func rendezvous[T hashTarget](targets []T, key uint64) (best T) {
	var pair [16]byte
	binary.LittleEndian.PutUint64(pair[:8], key)
	bestHash := uint64(0)
	bestWeight := 0
	for i, target := range targets {
		id, weight := target.idAndWeight()
		binary.LittleEndian.PutUint64(pair[8:], id)
		if hashed := xxhash.Sum64(pair[:]); i == 0 || hasHigherScore(hashed, weight, bestHash, bestWeight) {
			best = target
			bestHash = hashed
			bestWeight = weight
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
