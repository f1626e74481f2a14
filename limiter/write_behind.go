package limiter

import (
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

const (
	// recentReplyTime is how long a reply from Redis lets a node admit requests for a quota without asking again.
	recentReplyTime = 20 * time.Second
	// unreportedDivisor bounds by how much a quota can be exceeded: all nodes together admit at most 1/64 of what is
	// left before they report it. DESIGN.md has the proof.
	unreportedDivisor = 64
	// maxWriteBehind is how many buckets one sync can send in less than a second, with its pauses. If more are waiting,
	// further callers ask Redis. Otherwise the reports would fall behind, and a crash would lose many seconds of usage.
	maxWriteBehind = 100 * redisclient.ItemsPerSync
)

// allowsWriteBehind reports whether the limit is a quota whose requests a node may admit first, and report to Redis
// with its next sync. With [Limit.CostFrom], the node would not know how much it is admitting.
func (l *Limit) allowsWriteBehind() bool {
	return l.Kind == Quota && !l.Strict && l.CostFrom == "" && l.OnRedisDown != DownClosed
}

// canWriteBehindLocked reports whether the item's quota can be decided without a call, because a recent reply shows
// that plenty is left.
func (s *store) canWriteBehindLocked(it *item, v view) bool {
	b := it.bucket
	limit := it.limit

	if !limit.allowsWriteBehind() || !it.hasReplyWithin(recentReplyTime, v.now) {
		return false
	}
	if !b.inDirtyList && len(s.dirty) >= maxWriteBehind {
		return false
	}

	// Once a shadow quota is used up, no reply would change its result.
	if limit.onlyCounts() && it.isKnownToExceedQuota() {
		return true
	}

	left := limit.burstOffset() - b.redisDebt(v.now) - limit.debtOf(b.redis.pending)
	unreported := max(b.local.unsynced, 0) + b.redis.pendingCharge + limit.debtOf(it.cost)
	return unreported <= left/debt(unreportedDivisor*v.Members)
}

// writeBehind admits an item, and leaves its charge to the next call for the bucket.
func (it *item) writeBehind(v view) {
	b := it.bucket
	isOverdrawn := it.limit.onlyCounts() && it.isKnownToExceedQuota()

	b.addUnsynced(it.limit.debtOf(it.cost), v)

	used := b.knownQuotaUsage() + b.redis.pendingCharge
	it.result = result{
		allowed:     true,
		isOverdrawn: isOverdrawn,
		remaining:   (it.burstOffset - used).toTokens(it.interval),
		resetAfter:  b.timeToRefill(used, v.now),
	}
}
