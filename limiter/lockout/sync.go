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
	// refreshInterval is how long a node trusts what it has read about a lockout.
	refreshInterval = time.Second
	// maxRefreshes is how many callers a node refreshes at a time in the background.
	maxRefreshes = 100
)

func (l *Lockout) view() limiter.ClusterView {
	cluster := l.cluster()
	cluster.Local = cluster.Local || l.redis == nil
	return cluster
}

// sync sends Redis these failures and the unsent ones, and learns the debt. It reports whether Redis has replied.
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
	failures += min(l.unsent[c], int((c.debt(c.readAt)+b.interval()-1)/b.interval())) // the others have expired
	delete(l.unsent, c)
	l.mu.Unlock()
	debt, err := l.redis.add(c.name, b, failures)
	l.mu.Lock()
	switch now := l.now(); {
	case redisclient.IsTimeout(err) && !redisclient.WasNotExecuted(err):
		// A stalled Redis runs the call later. Each retry would count the same failure again.
	case err != nil:
		l.addUnsentLocked(c, failures)
	case debt > c.debt(now) || c.version == version: // a reply that is older than a change cannot lower the debt
		l.setDebtLocked(c, debt, now)
	}
	return err == nil
}

func (l *Lockout) addUnsentLocked(c *caller, failures int) {
	l.unsent[c] += failures
	if l.unsent[c] <= 0 || l.redis == nil {
		delete(l.unsent, c)
	}
}

// countFailure adds a failure to the debt, and starts a lockout if it was the last one.
func (l *Lockout) countFailure(c *caller) {
	if l.sync(c, 1) {
		return
	}
	// Each of the other nodes may be counting a failure too. This estimate is never sent to Redis.
	l.mu.Lock()
	defer l.mu.Unlock()
	b := c.bucket
	members := l.view().Members
	now := l.now()
	debt := c.debt(now)
	if debt < b.maxDebt() {
		debt += time.Duration(members) * b.interval()
	}
	if b.remaining(debt) < members && (b.Block > 0 || members > 1) {
		debt = max(debt, b.lockoutDebt())
	}
	c.readAt = time.Time{} // the next attempt asks Redis
	l.setDebtLocked(c, debt, now)
}

// run reports all unsent failures and refreshes some lockouts in each interval, until ctx ends.
func (l *Lockout) run(ctx context.Context) {
	for deadline.Sleep(ctx, refreshInterval) {
		// If these waited for the caller's next request, other nodes would not know of the failures of an outage,
		// and the next outage would bring back a lockout that an operator has ended.
		for l.refresh(maps.Keys(l.unsent)) {
		}
		l.refresh(maps.Keys(l.watched))
	}
}

// refresh calls Redis for the first callers, which it reads under the lock. It reports whether it should run again
// immediately.
func (l *Lockout) refresh(callers iter.Seq[*caller]) bool {
	var calls sync.WaitGroup
	var replies atomic.Int64
	n := 0
	l.mu.Lock()
	for c := range callers { // in random order
		calls.Go(func() {
			if l.sync(c, 0) {
				replies.Add(1)
			}
		})
		n++
		if n == maxRefreshes {
			break
		}
	}
	l.mu.Unlock()
	calls.Wait()
	return replies.Load() == maxRefreshes
}
