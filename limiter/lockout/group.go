package lockout

import (
	"crypto/hmac"
	"crypto/sha256"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

const (
	// minKnownTime is the minimum time for which credentials stay known. It is longer than a long poll.
	minKnownTime = 5 * time.Minute
	// maxKnown bounds the memory for the known credentials of one caller.
	maxKnown = 32
)

// Fingerprint identifies credentials on this node. The zero value stands for credentials that cannot be compared.
type Fingerprint [16]byte

// Fingerprint returns the HMAC of credentials under a random key, so that nobody can compute a collision or test
// passwords against it. credentials must have everything in the attempt that can be a secret.
func (l *Lockout) Fingerprint(credentials []byte) Fingerprint {
	mac := hmac.New(sha256.New, l.secret)
	mac.Write(credentials)
	return Fingerprint(mac.Sum(nil))
}

// group is the attempts of a caller with the same credentials. It is either known or holds a permit.
type group struct {
	credentials Fingerprint
	attempts    int       // in progress
	failures    int       // failures counted so far
	knownUntil  time.Time // zero: it is not known; it does not expire while attempts are in progress
	isAbandoned bool      // a client has left while it was known, and no failure was counted for that
}

func (g *group) isKnown() bool { return !g.knownUntil.IsZero() }

// expire deletes the groups that are neither in progress nor known.
func (c *caller) expire(now time.Time) {
	c.groups = slices.DeleteFunc(c.groups, func(g *group) bool { return g.attempts == 0 && !now.Before(g.knownUntil) })
}

// find returns the group with these credentials, or nil.
func (c *caller) find(credentials Fingerprint) *group {
	for _, g := range c.groups {
		if g.credentials == credentials && credentials != (Fingerprint{}) {
			return g
		}
	}
	return nil
}

func (c *caller) hasFreePermit(cluster limiter.ClusterView, now time.Time) bool {
	free := max(c.bucket.remaining(c.debt(now))/cluster.Members, 1)
	for _, g := range c.groups {
		if !g.isKnown() {
			free--
		}
	}
	return free > 0
}

// remember makes a group known if there is room, and returns the group that it has evicted, or nil. It evicts none that
// is in progress, because then nothing would bound the attempts that are not judged yet.
func (c *caller) remember(g *group, cluster limiter.ClusterView, now time.Time) (evicted *group) {
	b := c.bucket
	room := min(max(b.Limit.Capacity/cluster.Members, 1), maxKnown)
	for _, other := range c.groups {
		if other.isKnown() {
			room--
			if other.attempts == 0 && (evicted == nil || other.knownUntil.Before(evicted.knownUntil)) {
				evicted = other
			}
		}
	}
	switch {
	case g.isKnown() || room > 0:
		evicted = nil
	case evicted == nil:
		return nil
	default:
		evicted.knownUntil = time.Time{}
	}
	// If abandoned attempts expired faster than failures, they would be the cheaper way to guess.
	g.knownUntil = now.Add(max(b.fullDebt(), minKnownTime))
	return evicted
}
