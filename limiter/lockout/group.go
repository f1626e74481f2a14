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

func (f Fingerprint) isComparable() bool { return f != Fingerprint{} }

// Fingerprint returns the HMAC of credentials under a random key, so that nobody can compute a collision or test
// passwords against it. credentials must contain everything in the attempt that can be a secret.
func (l *Lockout) Fingerprint(credentials []byte) Fingerprint {
	mac := hmac.New(sha256.New, l.secret)
	mac.Write(credentials)
	return Fingerprint(mac.Sum(nil))
}

// group stands for all attempts of a caller that have the same credentials. A group is either known, because its
// credentials have succeeded, or it holds a permit.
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

// hasFreePermit reports whether a new group can start. The node has its share of the failures that are left as permits,
// but at least one, and each group that is not known holds one of them.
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

// remember makes a group known, or extends the time for which it is. If there is no room, it evicts the known group
// that expires first, and returns it.
//
// It never evicts a group that is in progress, because then nothing would bound the attempts that are not judged yet.
// If no group can be evicted, g stays unknown.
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

	// If abandoned attempts expired faster than failures, they would be the cheaper way to guess passwords.
	g.knownUntil = now.Add(max(b.fullDebt(), minKnownTime))
	return evicted
}
