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

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

const (
	// permitTTL is how long Redis counts a permit after its last renewal. It is max_ttl in the script.
	permitTTL, permitRenewal = 15 * time.Second, 5 * time.Second
	// queueTTL is permitTTL for limits with a queue, which would otherwise stall that long after a node is killed.
	queueTTL, queueRenewal = 3 * time.Second, time.Second
	// syncBackoff is the pause after a failed sync. It is short, because others may wait for the permits in it.
	syncBackoff = 20 * time.Millisecond
	// failuresToGrant is the number of failed syncs in a row after which a queue moves by the share of this node. The
	// breaker can stay closed while one master of a Redis Cluster is down.
	failuresToGrant = redisclient.FailuresToOpen
)

// What the script answers for a permit, besides 0 for a rejection.
const (
	answerGranted = 1
	answerQueued  = 2
)

//go:embed semaphore.lua
var script string

// remote is the connection of a [Set] to Redis, and its work in the background.
type remote struct {
	log     zerolog.Logger
	redis   *redisclient.Client // nil: there is none
	health  *redisclient.Health
	script  redisclient.Script
	batcher *redisclient.Batcher[*call]
	prefix  string // prefix of all Redis keys
	node    string // a random name of this process

	ctx       context.Context
	stop      context.CancelFunc
	running   sync.WaitGroup
	listening sync.Once     // starts the subscription with the first request that can be queued
	wake      chan struct{} // has a value if a sync is due
	syncing   chan struct{} // has a value during a sync
}

// call is one run of semaphore.lua, which explains the arguments and results.
type call struct {
	semaphore                   *semaphore
	permits, queueRoom, held    int
	ttl                         time.Duration
	released, renewed, acquired []*Permit

	replied            chan struct{} // is closed when the call has ended; nil: no request waits for it
	remembersRejection bool          // the request is not retried

	lost, inUse, waiting int
	answers              []int64 // one per entry of acquired
	err                  error
}

func (sem *semaphore) newCall(v limiter.ClusterView) *call {
	c := &call{semaphore: sem, permits: sem.permits(v), held: len(sem.holders), ttl: permitTTL}
	if hasQueue(sem.limit) {
		c.ttl = queueTTL
	}
	return c
}

// exchange sends calls in one write, and sets their results.
func (s *Set) exchange(ctx context.Context, calls []*call) {
	ctx, cancel := context.WithTimeout(ctx, s.redis.SetupTimeout)
	defer cancel()
	sent := make([]redisclient.Call, len(calls))
	for i, c := range calls {
		key := c.semaphore.key
		command := []any{
			"evalsha", s.script.Digest, 3, key, key + ":queue", key + ":nodes",
			s.node, c.permits, c.queueRoom, int(c.ttl.Seconds()), c.held, len(c.released), len(c.renewed),
		}
		for _, p := range slices.Concat(c.released, c.renewed, c.acquired) {
			command = append(command, p.name)
		}
		sent[i] = redisclient.NewCall(ctx, command)
	}
	s.redis.Run(ctx, s.script, sent)
	for i, c := range calls {
		values, err := sent[i].Result()
		if want := 3 + len(c.acquired); err == nil && len(values) != want {
			err = fmt.Errorf("the script returned %d values, want %d", len(values), want)
		}
		s.limiter.CountCall(err)
		c.err = err
		if err == nil {
			s.health.Replied()
			c.lost, c.inUse, c.waiting, c.answers = int(values[0]), int(values[1]), int(values[2]), values[3:]
		}
	}
}

// sendAcquires sends the calls of new requests, and applies the replies.
func (s *Set) sendAcquires(calls []*call) {
	s.mu.Lock()
	calls = slices.DeleteFunc(calls, func(c *call) bool { return c.acquired[0].state != asking }) // decided locally
	for _, c := range calls {
		c.acquired[0].inRedis = true
	}
	s.mu.Unlock()
	if len(calls) == 0 {
		return
	}
	s.exchange(context.Background(), calls)
	for _, c := range calls {
		if s.applyAcquire(c) {
			s.health.Report(c.err)
		}
		close(c.replied)
	}
}

// applyAcquire decides a request by the reply of Redis. It returns false if the request has not waited for it.
func (s *Set) applyAcquire(c *call) (wasWaiting bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := c.acquired[0]
	sem := c.semaphore
	wasWaiting = p.state == asking
	s.noteReplyLocked(c)
	switch {
	case p.state == released:
		s.sendReleaseLocked(p) // the first release may have overtaken this call
	case !wasWaiting:
		if p.source != limiter.SourceRedis {
			s.renewLocked(sem) // Redis may have decided differently than this node
		}
	case c.err != nil: // the request decides locally
	case c.answers[0] == answerGranted:
		p.source, p.Remaining = limiter.SourceRedis, max(c.permits-c.inUse, 0)
		s.grantLocked(p)
	case c.answers[0] == answerQueued:
		p.source = limiter.SourceRedis
		p.enqueue()
	default:
		p.source = limiter.SourceRedis
		p.inRedis = false
		s.releaseLocked(p)
		if c.remembersRejection {
			sem.fullUntil = time.Now().Add(denyCacheTime)
		}
	}
	return wasWaiting
}

func (s *Set) noteReplyLocked(c *call) {
	if c.err != nil {
		return
	}
	c.semaphore.waiting = c.waiting
	c.semaphore.failedSyncs = 0
	if c.lost > 0 {
		s.renewLocked(c.semaphore)
	}
}

// listen receives the names of the permits that Redis has granted to queued requests.
func (s *Set) listen() {
	if s.redis != nil {
		s.listening.Do(func() { s.running.Go(func() { s.redis.Listen(s.ctx, "permits", s.log, s.receiveGrant) }) })
	}
}

func (s *Set) receiveGrant(name string) {
	if name == "" { // messages may have been missed
		s.renewAll(func(sem *semaphore) bool { return len(sem.queue) > 0 })
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.pending[name]; p != nil {
		if p.state == asking { // the grant arrived before the reply that queued the request
			p.source = limiter.SourceRedis
		}
		s.grantLocked(p)
	}
}

// sendReleaseLocked schedules the release of a permit for the next sync.
func (s *Set) sendReleaseLocked(p *Permit) {
	p.semaphore.released = append(p.semaphore.released, p)
	s.syncSoonLocked(p.semaphore)
}

// renewLocked makes the next sync send all requests of a semaphore.
func (s *Set) renewLocked(sem *semaphore) {
	sem.renew = true
	s.syncSoonLocked(sem)
}

func (s *Set) syncSoonLocked(sem *semaphore) {
	s.dirty[sem] = struct{}{}
	s.wakeSync()
}

func (s *Set) wakeSync() {
	select {
	case s.wake <- struct{}{}:
	default: // it is due already
	}
}

// renewAll renews the selected semaphores, or all if selects is nil. During an outage, it lets their queues
// move instead.
func (s *Set) renewAll(selects func(*semaphore) bool) {
	v := s.limiter.Cluster()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sem := range s.active {
		if v.Local {
			s.grantLocallyLocked(sem, v)
		} else if selects == nil || selects(sem) {
			s.renewLocked(sem)
		}
	}
}

// run sends releases and renewals until the Set is closed.
func (s *Set) run() {
	s.redis.Load(s.ctx, s.script, 1)
	short := time.NewTicker(queueRenewal)
	long := time.NewTicker(permitRenewal)
	defer short.Stop()
	defer long.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-short.C:
			s.renewAll(func(sem *semaphore) bool { return hasQueue(sem.limit) || len(sem.queue) > 0 })
		case <-long.C:
			s.renewAll(nil)
		case <-s.wake:
			if !s.health.IsAvailable() {
				continue // the watcher sends the changes when the outage ends
			}
			if err := s.sync(s.ctx, true); err != nil && s.ctx.Err() == nil {
				s.health.Report(err)
				deadline.Sleep(s.ctx, syncBackoff)
			}
		}
	}
}

// sync sends the changes of the semaphores that are dirty now. If mayGrant is false, no queued request gets a permit.
func (s *Set) sync(ctx context.Context, mayGrant bool) (err error) {
	s.syncing <- struct{}{}
	defer func() { <-s.syncing }()
	s.mu.Lock()
	dirty := s.dirty
	s.dirty = map[*semaphore]struct{}{}
	s.mu.Unlock()
	for some := range slices.Chunk(slices.Collect(maps.Keys(dirty)), redisclient.MaxBatch) {
		calls := s.takeChanges(some, mayGrant)
		s.exchange(ctx, calls)
		for _, c := range calls {
			s.applySync(c)
			err = cmp.Or(err, c.err)
		}
	}
	return err
}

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
			c.renewed, c.acquired = slices.Collect(maps.Keys(sem.holders)), slices.Clone(sem.queue)
		}
		if len(c.acquired) > 0 {
			c.queueRoom = math.MaxInt32 // they were admitted before
		}
		for _, p := range slices.Concat(c.renewed, c.acquired) {
			p.inRedis = true
		}
		c.released, sem.released, sem.renew = sem.released, nil, false
		calls = append(calls, c)
	}
	return calls
}

func (s *Set) applySync(c *call) {
	sem := c.semaphore
	v := s.limiter.Cluster()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noteReplyLocked(c)
	if c.err != nil {
		for _, p := range c.released {
			if time.Since(p.since) < permitTTL { // otherwise it has expired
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

// RedisDown lets this node decide who starts next.
func (w watcher) RedisDown(error) { w.renewAll(nil) }

// Prepare restores the permits before an outage ends. Even after a short one, Redis would give them to others.
func (w watcher) Prepare(ctx context.Context) error {
	w.redis.Load(ctx, w.script, 1)
	w.mu.Lock()
	for _, sem := range w.active {
		sem.renew, w.dirty[sem] = true, struct{}{}
	}
	w.mu.Unlock()
	return w.sync(ctx, false)
}

// Sync restores the permits.
func (w watcher) Sync(_ context.Context, event redisclient.Event) {
	if event != redisclient.Tick {
		w.renewAll(nil)
		w.wakeSync() // for the releases since Prepare
	}
}
