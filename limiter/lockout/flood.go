package lockout

import (
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// A lockout is checked before the credentials and the rates of a request. So no rate bounds the reads of a caller whose
// requests are refused afterwards. This file does: it measures the caller's refusals with a GCRA bucket of its own.

const (
	// A caller is flooding if it has more than one refusal per refusalInterval, beyond a burst of 20.
	refusalInterval  = 50 * time.Millisecond
	refusalTolerance = 20 * refusalInterval
	// maxRefusalDebt makes a caller stop counting as flooding a second after its flood has ended.
	maxRefusalDebt = refusalTolerance + time.Second
)

// refusalDebt returns the debt of the bucket that counts the caller's refusals.
func (c *caller) refusalDebt(now time.Time) time.Duration { return max(c.refusalTAT.Sub(now), 0) }

// countRefusal counts an attempt with the outcome [Refused].
func (c *caller) countRefusal(now time.Time) {
	c.refusalTAT = now.Add(min(c.refusalDebt(now)+refusalInterval, maxRefusalDebt))
}

// readDebt brings the caller's debt up to date for an attempt, and returns what decides the attempt. The debt of a
// flooding caller is read only once per refreshInterval, and the attempts in between share that result, even a failure.
//
// The caller gains nothing that parallel attempts would not get: its attempts still need permits, and each failure on
// this node reads the debt again.
func (l *Lockout) readDebt(c *caller) limiter.Source {
	isLocal := l.view().Local

	l.mu.Lock()
	now := l.now()
	isFlooding := c.refusalDebt(now) > refusalTolerance
	reusesRead := !isLocal && isFlooding && now.Sub(c.readAt) < refreshInterval
	hasReadFailed := c.hasReadFailed
	l.mu.Unlock()

	switch {
	case reusesRead && hasReadFailed:
		return limiter.SourceLocal
	case reusesRead:
		return limiter.SourceLease
	}

	hasReply := l.sync(c, noNewFailures)
	if !hasReply {
		return limiter.SourceLocal
	}
	return limiter.SourceRedis
}
