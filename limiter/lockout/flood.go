package lockout

import "time"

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

// reusesLastRead reports whether an attempt is decided by the debt that was last read from Redis. That is so for a
// flooding caller, whose debt is read once per refreshInterval.
//
// The caller gains nothing that parallel attempts would not get: its attempts still need permits, and each failure on
// this node reads the debt again.
func (l *Lockout) reusesLastRead(c *caller) bool {
	if l.view().Local {
		return false
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	now := l.now()
	isFlooding := c.refusalDebt(now) > refusalTolerance
	return isFlooding && now.Sub(c.readAt) < refreshInterval
}
