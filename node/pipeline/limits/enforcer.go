package limits

import (
	"errors"
	"hash/maphash"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/lockout"
	"github.com/go-api-gateway-pro/gateway/limiter/semaphore"
)

// Enforcer holds the buckets, permits and lockouts of all limits. It survives every reload, and is safe for concurrent
// use.
type Enforcer struct {
	limiter    *limiter.Limiter // rates and quotas
	semaphores *semaphore.Set   // concurrency limits
	logins     *lockout.Lockout // the configured limits for failed logins

	// The two built-in limits of failed_auth.go each have a separate Lockout. A Lockout stores a bounded number of
	// callers, so in a shared one, a flood from many addresses could evict the callers that a configured limit has
	// locked out.
	failedAuth *lockout.Lockout
	floods     *lockout.Lockout
	floodLimit *limiter.Limit

	shadows *shadowLog

	now  func() time.Time
	seed maphash.Seed // for the fingerprints in [Reservations.RejectedBy]
}

// NewEnforcer returns an Enforcer that uses l and its Redis. The caller must call [Enforcer.Close] before it closes l.
func NewEnforcer(l *limiter.Limiter, reg prometheus.Registerer, log zerolog.Logger, now func() time.Time) *Enforcer {
	redis, health := l.Redis()
	shared := lockout.Options{
		Redis:   redis,
		Health:  health,
		Metrics: l,
		Cluster: l.Cluster,
		Now:     now,
	}
	local := lockout.Options{Now: now}

	return &Enforcer{
		limiter:    l,
		semaphores: semaphore.New(l, log),
		logins:     lockout.New(shared),
		failedAuth: lockout.New(local),
		floods:     lockout.New(local),
		floodLimit: builtInLimit(floodRPS),
		shadows:    newShadowLog(reg),
		now:        now,
		seed:       maphash.MakeSeed(),
	}
}

// Mode says whether Redis or this node decides; see [limiter.Limiter.Mode].
func (e *Enforcer) Mode() string { return e.limiter.Mode() }

// Retain evicts the state of the limits that are not in s. If s has a quota, it starts to watch for lost usage.
func (e *Enforcer) Retain(s *Set) {
	e.limiter.Retain(s.IDs())
	e.shadows.retain(s.shadows)

	if slices.ContainsFunc(s.All, func(l *Limit) bool { return l.Kind == limiter.Quota }) {
		e.limiter.TrackLosses()
	}
}

var errNotShared = errors.New("the usage is unknown and was not changed, because this cluster has no Redis, " +
	"so each node counts on its own")

// Refund puts tokens back into a bucket that [Set.LookUp] has returned, and returns its state afterwards. It serves GET
// and POST /limits/NAME; see [limiter.Limiter.Refund]. Permits cannot be refunded, so for them it only reads the state.
func (e *Enforcer) Refund(s *Set, b limiter.Bucket, tokens int) (limiter.BucketState, error) {
	redis, _ := e.limiter.Redis()
	if redis == nil && e.limiter.Cluster().Members > 1 {
		return limiter.BucketState{}, errNotShared
	}

	for _, l := range s.All {
		if l.countsFailures() && l.owns(b.Limit) {
			return e.logins.Refund(l.failureBucket(b), tokens)
		}
	}
	if needsPermit(b) {
		return e.semaphores.State(b)
	}
	if b.Limit.Kind != limiter.Quota {
		return e.limiter.Refund(b, tokens)
	}

	// Read the terms first, so that their error cannot hide a refund that has succeeded.
	terms, err := e.limiter.LastTerms(b)
	if err != nil {
		return limiter.BucketState{}, err
	}

	state, err := e.limiter.Refund(b, tokens)
	state.Terms = terms
	state.Terms.Quota = s.currentQuota(b.Limit, state.Terms)
	return state, err
}

// EndWaits rejects all queued requests that cannot start within the given time. The node calls it when it shuts down.
func (e *Enforcer) EndWaits(after time.Duration) {
	e.limiter.EndWaits(after)
	e.semaphores.EndWaits(after)
}

// Close stops the background work.
func (e *Enforcer) Close() {
	e.logins.Close()
	e.semaphores.Close()
}
