package lockout

import (
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// usage is how one limit is used. It is kept up to date, so that no reader has to go through all callers.
type usage struct {
	waiting int
	closest []*caller // callers with the highest debts, unordered
}

func (l *Lockout) usageLocked(c *caller) *usage {
	id := c.bucket.Limit.ID
	if l.usage[id] == nil {
		l.usage[id] = &usage{}
	}
	return l.usage[id]
}

// used returns the used fraction of the limit, 0 to 1.
func (c *caller) used(now time.Time) float64 {
	return min(float64(c.debt(now))/float64(c.bucket.fullDebt()), 1)
}

// Callers implements [limiter.UsageSource]. It returns the callers that are closest to a lockout, and one more entry
// for each limit with queued attempts.
func (l *Lockout) Callers() (all []limiter.Caller) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	for id, u := range l.usage {
		keyStart := len(limiter.AppendKey(nil, "", id, ""))
		for _, c := range u.closest {
			key := c.name[keyStart:strings.LastIndexByte(c.name, '}')]
			all = append(all, limiter.Caller{Limit: c.bucket.Limit, Key: key, Used: c.used(now)})
		}
		if u.waiting > 0 {
			all = append(all, limiter.Caller{Limit: &limiter.Limit{ID: id}, Waiting: u.waiting})
		}
	}
	return all
}

// Retain stops listing the limits whose ID is not in ids. Their callers expire.
func (l *Lockout) Retain(ids map[string]bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, u := range l.usage {
		if !ids[id] && u.waiting == 0 {
			delete(l.usage, id)
		}
	}
}
