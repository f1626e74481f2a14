package lockout

import (
	"context"
	"iter"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

const (
	// refreshInterval is how long a node rejects a locked-out caller from memory before it reads the debt from Redis
	// again.
	refreshInterval = time.Second
	// maxRefreshes is how many callers a node refreshes at a time in the background.
	maxRefreshes = 100
)

// noNewFailures is the argument with which [Lockout.sync] only sends the unsent failures and reads the debt.
const noNewFailures = 0

// view returns the current view of the cluster. If Redis is not configured, that view is always local.
func (l *Lockout) view() limiter.ClusterView {
	cluster := l.cluster()
	cluster.Local = cluster.Local || l.redis == nil
	return cluster
}

// sync sends the given failures and the caller's unsent ones to Redis, and adopts the debt that Redis returns. It
// reports whether Redis has replied.
func (l *Lockout) sync(c *caller, failures int) bool {
	isLocal := l.view().Local

	l.mu.Lock()
	defer l.mu.Unlock()

	if isLocal {
		l.addUnsentLocked(c, failures)
		return false
	}

	b := c.bucket
	version := c.version
	c.readAt = l.now()

	// Time has paid off some of the unsent failures. Send only as many as the local debt still contains.
	failuresInDebt := int((c.debt(c.readAt) + b.interval() - 1) / b.interval()) // rounded up
	failures += min(l.unsent[c], failuresInDebt)
	delete(l.unsent, c)

	l.mu.Unlock()
	debt, err := l.redis.add(c.name, b, failures)
	l.mu.Lock()

	now := l.now()
	c.hasReadFailed = err != nil
	if err != nil {
		// Keep the failures for the next sync, unless the call has timed out after it was sent, here or in a proxy. A
		// stalled Redis may still run that call, and would then count the failures once more for each retry.
		mayStillRun := (redisclient.IsTimeout(err) || redisclient.IsReply(err)) && !redisclient.WasNotExecuted(err)
		if !mayStillRun {
			l.addUnsentLocked(c, failures)
		}
		return false
	}

	// If the debt has changed during the call, the reply may be outdated, and must not lower it.
	if c.version == version || debt > c.debt(now) {
		l.setDebtLocked(c, debt, now)
	}
	return true
}

// addUnsentLocked adds to the failures that Redis has yet to learn of. A negative number takes some back.
func (l *Lockout) addUnsentLocked(c *caller, failures int) {
	l.unsent[c] += failures
	if l.unsent[c] <= 0 || l.redis == nil {
		delete(l.unsent, c)
	}
}

// countFailure adds a failure to the debt, and starts a lockout if the caller has no failures left.
func (l *Lockout) countFailure(c *caller) {
	hasReply := l.sync(c, 1)
	if hasReply {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	b := c.bucket
	members := l.view().Members
	now := l.now()

	// Redis has not replied, so the other nodes' failures are unknown. Assume that each of them counts a failure too.
	// This estimate is never sent to Redis.
	debt := c.debt(now)
	if debt < b.maxDebt() {
		debt += time.Duration(members) * b.interval()
	}

	isShareUsedUp := b.remaining(debt) < members
	if isShareUsedUp && (b.Block > 0 || members > 1) {
		debt = max(debt, b.lockoutDebt())
	}

	c.readAt = time.Time{} // makes the next attempt ask Redis
	l.setDebtLocked(c, debt, now)
}

// run reports all unsent failures and refreshes some lockouts, once per refreshInterval, until ctx is canceled.
func (l *Lockout) run(ctx context.Context) {
	for deadline.Sleep(ctx, refreshInterval) {
		// Send the unsent failures now, instead of with the caller's next request. Otherwise other nodes would not
		// learn of the failures from an outage. And this node would keep its outdated local debt, so in the next outage
		// it would enforce a lockout that an operator has lifted.
		hasMore := true
		for hasMore {
			hasMore = l.refresh(maps.Keys(l.unsent))
		}

		l.refresh(maps.Keys(l.lockedOut))
	}
}

// refresh syncs up to maxRefreshes of the callers with Redis, concurrently. It holds the lock while it iterates, so
// callers can be an iterator over a map that the lock guards. It returns true if Redis has replied for a full batch,
// which means that more callers may be waiting.
func (l *Lockout) refresh(callers iter.Seq[*caller]) bool {
	var calls sync.WaitGroup
	var replies atomic.Int64

	l.mu.Lock()
	batchSize := 0
	for c := range callers { // in random order
		calls.Go(func() {
			hasReply := l.sync(c, noNewFailures)
			if hasReply {
				replies.Add(1)
			}
		})

		batchSize++
		if batchSize == maxRefreshes {
			break
		}
	}
	l.mu.Unlock()

	calls.Wait()
	return replies.Load() == maxRefreshes
}
