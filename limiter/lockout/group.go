package lockout

import (
	"crypto/hmac"
	"crypto/sha256"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

const (
	// minKnownTime is the minimum time for which credentials need no permit after a success. It is longer than a long
	// poll, so that they are still known when the client sends its next request.
	minKnownTime = 5 * time.Minute
	// maxKnown is how many successful credentials a node remembers for one caller, at most. It bounds the memory.
	maxKnown = 32
)

// Fingerprint identifies credentials on this node. The zero value stands for credentials that cannot be compared.
type Fingerprint [16]byte

func (f Fingerprint) isComparable() bool { return f != Fingerprint{} }

// Fingerprint returns the HMAC of credentials under a random key, so that nobody can compute a collision or test
// passwords against it. credentials must contain everything in the attempt that can be a secret.
func (l *Lockout) Fingerprint(credentials []byte) Fingerprint {
	mac := hmac.New(sha256.New, l.secret)
	mac.Write(credentials)
	return Fingerprint(mac.Sum(nil))
}

// group stands for all attempts of a caller that have the same credentials. A group whose credentials have recently
// succeeded is called known, and needs no permit. Every other group holds one permit.
type group struct {
	credentials Fingerprint
	attempts    int // the attempts in progress
	failures    int // the failures counted so far

	// knownUntil is when the credentials stop being known, or zero if they are not known. They stay known beyond that
	// time while attempts are in progress.
	knownUntil time.Time
	// isAbandoned is true if a client has left while the credentials were known, and no failure was counted for that.
	isAbandoned bool
}

func (g *group) isKnown() bool { return !g.knownUntil.IsZero() }

// expireGroups deletes the groups that are neither in progress nor known.
func (c *caller) expireGroups(now time.Time) {
	c.groups = slices.DeleteFunc(c.groups, func(g *group) bool {
		return g.attempts == 0 && !now.Before(g.knownUntil)
	})
}

// find returns the group with these credentials, or nil if there is none.
func (c *caller) find(credentials Fingerprint) *group {
	if !credentials.isComparable() {
		return nil
	}

	for _, g := range c.groups {
		if g.credentials == credentials {
			return g
		}
	}
	return nil
}

// hasFreePermit reports whether a new group can start. The number of permits is the number of failures that the caller
// has left, divided by the number of nodes, and at least one. Each group holds a permit, unless its credentials have
// recently succeeded.
func (c *caller) hasFreePermit(cluster limiter.ClusterView, now time.Time) bool {
	failuresLeft := c.bucket.remaining(c.debt(now))
	free := max(failuresLeft/cluster.Members, 1)

	for _, g := range c.groups {
		if !g.isKnown() {
			free--
		}
	}
	return free > 0
}

// remember records that a group's credentials have succeeded, so that they are known and need no permit for a while. If
// the caller already has the maximum number of known groups, it evicts the one that expires first, and returns it.
//
// It never evicts a group with attempts in progress. These attempts hold no permit, so only the maximum number of known
// groups bounds them. If no group can be evicted, g does not become known.
func (c *caller) remember(g *group, cluster limiter.ClusterView, now time.Time) (evicted *group) {
	b := c.bucket
	room := min(max(b.Limit.Capacity/cluster.Members, 1), maxKnown)

	var oldestIdle *group
	for _, other := range c.groups {
		if !other.isKnown() {
			continue
		}

		room--
		if other.attempts == 0 && (oldestIdle == nil || other.knownUntil.Before(oldestIdle.knownUntil)) {
			oldestIdle = other
		}
	}

	if !g.isKnown() && room <= 0 {
		if oldestIdle == nil {
			return nil
		}
		evicted = oldestIdle
		evicted.knownUntil = time.Time{}
	}

	// Keep the group for at least as long as the bucket takes to refill. An abandoned attempt is never charged if its
	// group expires, so with a shorter time, an attacker could try more passwords by abandoning attempts than by
	// failing them.
	g.knownUntil = now.Add(max(b.fullDebt(), minKnownTime))
	return evicted
}
