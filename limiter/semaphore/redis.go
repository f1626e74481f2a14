package semaphore

import (
	"cmp"
	"context"
	_ "embed" // the script
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

const (
	// permitTTL is how long Redis counts a permit after its last renewal. It is max_ttl in the script.
	permitTTL = 15 * time.Second
	// permitRenewal is how often a node renews its permits.
	permitRenewal = 5 * time.Second

	// queueTTL and queueRenewal replace these times for a limit with a queue. They are shorter, because the permits of
	// a killed node block the queue until they expire.
	queueTTL     = 3 * time.Second
	queueRenewal = time.Second

	// syncBackoff is how long a semaphore is left out of syncs after one has failed for it. It is short, because other
	// requests may be waiting for the permits that the sync releases.
	syncBackoff = 20 * time.Millisecond
	// failuresToGrant is the number of consecutive failed syncs after which a node grants permits to its queue from its
	// own share. Waiting for the circuit breaker to open is not enough: while one master of a Redis Cluster is down,
	// calls to the others succeed and can keep it closed.
	failuresToGrant = redisclient.FailuresToOpen
)

// These are the script's answers for a permit. Its third answer, 0, is a rejection.
const (
	answerGranted = 1
	answerQueued  = 2
)

// These are the values for the parameter mayGrant of [Set.sync].
const (
	withGrants    = true
	withoutGrants = false
)

//go:embed semaphore.lua
var script string

// remote is the part of a [Set] that talks to Redis and works in the background.
type remote struct {
	log     zerolog.Logger
	redis   *redisclient.Client // nil if Redis is not configured
	health  *redisclient.Health
	script  redisclient.Script
	batcher *redisclient.Batcher[*call]
	prefix  string // the prefix of all Redis keys
	node    string // a random name for this process

	ctx       context.Context
	stop      context.CancelFunc
	running   sync.WaitGroup
	listening sync.Once     // subscribes to grants when the first request that can be queued arrives
	wake      chan struct{} // holds a value while a sync is due
	syncing   chan struct{} // holds a value during a sync, so that only one runs at a time
}

// call is one run of semaphore.lua, which explains the arguments and results.
type call struct {
	semaphore *semaphore

	// These are the arguments.
	permits   int           // how many permits may be in use
	queueRoom int           // a request is queued only if fewer than this many wait
	held      int           // how many permits this node has in use
	ttl       time.Duration // how long a permit lasts without a renewal
	released  []*Permit
	renewed   []*Permit
	acquired  []*Permit

	replied            chan struct{} // closed when the call has returned; nil if no request waits for it
	remembersRejection bool          // the request will not be retried, so its rejection is cached

	// These are the results.
	lost    int     // how many of this node's permits Redis has lost
	inUse   int     // how many permits are in use in the cluster
	waiting int     // the length of the cluster's queue
	answers []int64 // one for each permit in acquired
	err     error
}

// newCall returns a call for the semaphore that does not release, renew or acquire anything yet.
func (sem *semaphore) newCall(v limiter.ClusterView) *call {
	c := &call{
		semaphore: sem,
		permits:   sem.permits(v),
		held:      len(sem.holders),
		ttl:       permitTTL,
	}
	if hasQueue(sem.limit) {
		c.ttl = queueTTL
	}
	return c
}

// exchange runs the script for each call, in one pipeline, and stores the results in the calls.
func (s *Set) exchange(ctx context.Context, calls []*call) {
	const (
		numKeys     = 3
		firstAnswer = 3 // the index in the reply; three counts come before the answers
	)

	ctx, cancel := s.redis.WithTimeout(ctx, s.redis.SetupTimeout)
	defer cancel()

	sent := make([]redisclient.Call, len(calls))
	for i, c := range calls {
		key := c.semaphore.key
		command := []any{
			"evalsha", s.script.Digest, numKeys, key, key + ":queue", key + ":nodes",
			s.node, c.permits, c.queueRoom, int(c.ttl.Seconds()), c.held, len(c.released), len(c.renewed),
		}
		for _, p := range slices.Concat(c.released, c.renewed, c.acquired) {
			command = append(command, p.name)
		}
		sent[i] = s.script.NewCall(ctx, command)
	}

	s.redis.Run(ctx, sent)

	for i, c := range calls {
		values, err := sent[i].Result()
		if want := firstAnswer + len(c.acquired); err == nil && len(values) != want {
			err = fmt.Errorf("the script returned %d values, want %d", len(values), want)
		}

		s.limiter.CountCall(err)
		c.err = err
		if err != nil {
			continue
		}

		s.health.Replied()
		c.lost = int(values[0])
		c.inUse = int(values[1])
		c.waiting = int(values[2])
		c.answers = values[firstAnswer:]
	}
}

// sendAcquires sends the calls for new requests, and applies the replies. Each of these calls acquires one permit.
func (s *Set) sendAcquires(calls []*call) {
	// Skip the requests that have been decided locally in the meantime.
	s.mu.Lock()
	calls = slices.DeleteFunc(calls, func(c *call) bool { return c.acquired[0].state != asking })
	for _, c := range calls {
		c.acquired[0].inRedis = true
	}
	s.mu.Unlock()

	if len(calls) == 0 {
		return
	}

	s.exchange(context.Background(), calls)

	for _, c := range calls {
		wasWaiting := s.applyAcquire(c)
		if wasWaiting {
			s.health.Report(c.err)
		}
		close(c.replied)
	}
}

// applyAcquire handles the result of a call that acquires one permit. If the request is still waiting for the reply, it
// is granted, queued or rejected as Redis says.
//
// wasWaiting is false if the request was decided before the call returned, because it timed out or because a published
// grant arrived first. The caller then does not report the result to the circuit breaker.
func (s *Set) applyAcquire(c *call) (wasWaiting bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	p := c.acquired[0]
	sem := c.semaphore
	s.noteReplyLocked(c)

	// The request has stopped waiting for this reply, so Redis may disagree with what has become of it.
	if p.state != asking {
		if p.state == released {
			// The release may have reached Redis before this call, which then acquired the permit. Release it again.
			s.sendReleaseLocked(p)
		} else if p.source != limiter.SourceRedis {
			// This node has granted or queued the request locally. A renewal tells Redis.
			s.renewLocked(sem)
		}
		return false
	}

	// After an error, the permit stays in the state asking, and [Set.try] decides the request locally.
	if c.err != nil {
		return true
	}

	p.source = limiter.SourceRedis
	switch c.answers[0] {
	case answerGranted:
		p.Remaining = max(c.permits-c.inUse, 0)
		s.grantLocked(p)

	case answerQueued:
		p.enqueue()

	default:
		// Redis has rejected the request and stored nothing, so no release must be sent.
		p.inRedis = false
		s.releaseLocked(p)
		if c.remembersRejection {
			sem.rejectedAt = time.Now()
			sem.fullUntil = sem.rejectedAt.Add(denyCacheTime)
		}
	}

	return true
}

// noteReplyLocked updates the semaphore after a successful call. If Redis has lost permits, it schedules a renewal.
func (s *Set) noteReplyLocked(c *call) {
	if c.err != nil {
		return
	}

	c.semaphore.waiting = c.waiting
	c.semaphore.freePermits = max(c.permits-c.inUse, 0)
	c.semaphore.failedSyncs = 0
	if c.lost > 0 {
		s.renewLocked(c.semaphore)
	}
}

// listen subscribes to the names of the permits that Redis grants to queued requests. Only the first call has an
// effect.
func (s *Set) listen() {
	if s.redis == nil {
		return
	}

	s.listening.Do(func() {
		s.running.Go(func() { s.redis.Listen(s.ctx, "permits", s.log, s.receiveGrant) })
	})
}

// receiveGrant starts the request whose permit Redis has granted, if it waits on this node.
func (s *Set) receiveGrant(name string) {
	// Listen passes an empty message each time it subscribes, also after a reconnect. Grants that were published before
	// then are lost, so renew all semaphores with a queue: the replies say which requests have got a permit.
	if name == "" {
		s.renewWhere(func(sem *semaphore) bool { return len(sem.queue) > 0 })
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	p := s.pending[name]
	if p == nil {
		return
	}

	if p.state == asking { // the grant arrived before the reply that queued the request
		p.source = limiter.SourceRedis
	}
	s.grantLocked(p)
}

// sendReleaseLocked schedules the release of a permit for the next sync.
func (s *Set) sendReleaseLocked(p *Permit) {
	p.semaphore.released = append(p.semaphore.released, p)
	s.syncSoonLocked(p.semaphore)
}

// renewLocked schedules a renewal: the next sync sends all of this node's holders and queued requests for the
// semaphore. That extends their expiry, and restores them if Redis does not know them.
func (s *Set) renewLocked(sem *semaphore) {
	sem.renew = true
	s.syncSoonLocked(sem)
}

// syncSoonLocked schedules a sync that includes the semaphore.
func (s *Set) syncSoonLocked(sem *semaphore) {
	if sem.isBackingOff {
		return // backOffLocked has scheduled it
	}

	s.dirty[sem] = struct{}{}
	s.wakeSync()
}

// backOffLocked postpones the next sync of a semaphore by syncBackoff. Other semaphores do not wait, because the error
// may concern only this one's keys. Their next requests would be rejected for permits that are already free.
func (s *Set) backOffLocked(sem *semaphore) {
	sem.isBackingOff = true

	time.AfterFunc(syncBackoff, func() {
		s.mu.Lock()
		defer s.mu.Unlock()

		sem.isBackingOff = false
		if sem.renew || len(sem.released) > 0 {
			s.syncSoonLocked(sem)
		}
	})
}

// wakeSync tells [Set.run] that a sync is due. It does not block.
func (s *Set) wakeSync() {
	select {
	case s.wake <- struct{}{}:
	default: // a sync is already due
	}
}

// renewAll calls [Set.renewWhere] for all semaphores with requests on this node.
func (s *Set) renewAll() {
	s.renewWhere(func(*semaphore) bool { return true })
}

// renewWhere schedules a renewal of the active semaphores for which selects returns true. During a Redis outage, it
// ignores selects, and instead grants the free permits in this node's share to the queued requests of all semaphores.
func (s *Set) renewWhere(selects func(*semaphore) bool) {
	v := s.limiter.Cluster()

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, sem := range s.active {
		if v.Local {
			s.grantLocallyLocked(sem, v)
		} else if selects(sem) {
			s.renewLocked(sem)
		}
	}
}

// run sends releases and renewals until the Set is closed.
func (s *Set) run() {
	s.redis.Load(s.ctx, s.script, 1)

	queueTicker := time.NewTicker(queueRenewal)
	defer queueTicker.Stop()
	permitTicker := time.NewTicker(permitRenewal)
	defer permitTicker.Stop()

	for {
		select {
		case <-s.ctx.Done():
			return

		case <-queueTicker.C:
			s.renewWhere(func(sem *semaphore) bool { return hasQueue(sem.limit) || len(sem.queue) > 0 })

		case <-permitTicker.C:
			s.renewAll()

		case <-s.wake:
			if !s.health.IsAvailable() {
				continue // the watcher sends the changes when Redis is back
			}

			err := s.sync(s.ctx, withGrants)
			if err != nil && s.ctx.Err() == nil {
				s.health.Report(err)
			}
		}
	}
}

// sync sends the changes of the semaphores that are dirty now, and returns the first error. If mayGrant is false, Redis
// gives no permits to queued requests.
func (s *Set) sync(ctx context.Context, mayGrant bool) (err error) {
	s.syncing <- struct{}{}
	defer func() { <-s.syncing }()

	s.mu.Lock()
	dirty := s.dirty
	s.dirty = map[*semaphore]struct{}{}
	s.mu.Unlock()

	semaphores := slices.Collect(maps.Keys(dirty))
	for batch := range slices.Chunk(semaphores, redisclient.MaxBatch) {
		calls := s.takeChanges(batch, mayGrant)
		s.exchange(ctx, calls)

		for _, c := range calls {
			s.applySync(c)
			err = cmp.Or(err, c.err)
		}
	}

	return err
}

// takeChanges returns one call for each semaphore, and moves the semaphore's pending releases and renewals into it.
func (s *Set) takeChanges(semaphores []*semaphore, mayGrant bool) (calls []*call) {
	v := s.limiter.Cluster()

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, sem := range semaphores {
		c := sem.newCall(v)
		if !mayGrant {
			c.permits = 0
		}

		if sem.renew {
			c.renewed = slices.Collect(maps.Keys(sem.holders))
			c.acquired = slices.Clone(sem.queue)
			sem.renew = false
		}
		if len(c.acquired) > 0 {
			c.queueRoom = math.MaxInt32 // these requests are already queued here, so Redis must not reject them
		}
		for _, p := range slices.Concat(c.renewed, c.acquired) {
			p.inRedis = true
		}

		c.released = sem.released
		sem.released = nil

		calls = append(calls, c)
	}

	return calls
}

// applySync starts the queued requests to which a sync has granted a permit. If the sync has failed, it schedules the
// releases and the renewal again. After failuresToGrant failures in a row, it also grants permits from this node's
// share.
func (s *Set) applySync(c *call) {
	sem := c.semaphore
	v := s.limiter.Cluster()

	s.mu.Lock()
	defer s.mu.Unlock()

	s.noteReplyLocked(c)

	if c.err != nil {
		s.backOffLocked(sem)

		for _, p := range c.released {
			hasExpired := time.Since(p.since) >= permitTTL
			if !hasExpired {
				s.sendReleaseLocked(p)
			}
		}

		sem.failedSyncs++
		if sem.failedSyncs >= failuresToGrant {
			s.grantLocallyLocked(sem, v)
		}

		if sem.requests > 0 {
			s.renewLocked(sem)
		}
		return
	}

	for i, p := range c.acquired {
		if p.state == queued && c.answers[i] == answerGranted {
			s.grantLocked(p)
		}
	}
}

// watcher restores the permits in Redis after a fault. It implements [redisclient.Watcher].
type watcher struct{ *Set }

// RedisDown grants the free permits in this node's share to its queued requests, because Redis no longer grants any.
func (w watcher) RedisDown(error) { w.renewAll() }

// Prepare writes this node's permits to Redis before the node resumes using Redis after an outage. Even a short outage
// can leave Redis without some of them, and it would then grant them to other requests.
func (w watcher) Prepare(ctx context.Context) error {
	w.redis.Load(ctx, w.script, 1)

	w.mu.Lock()
	for _, sem := range w.active {
		sem.renew = true
		w.dirty[sem] = struct{}{}
	}
	w.mu.Unlock()

	return w.sync(ctx, withoutGrants)
}

// Sync restores the permits after an outage, or after Redis has lost data.
func (w watcher) Sync(_ context.Context, event redisclient.Event) {
	if event != redisclient.Tick {
		w.renewAll()
		w.wakeSync() // sends the releases since Prepare
	}
}
