package limiter

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// ClusterView is what a limit needs to know about the cluster.
type ClusterView struct {
	Members      int  // number of nodes by which limits are divided without Redis, at least 1
	WithoutRedis int  // number of other nodes that have no Redis, and use their share
	Local        bool // this node must not call Redis
}

// view is the cluster at the moment of a check.
type view struct {
	ClusterView

	now         instant
	outageStart instant // when this node could last use Redis
	hasRedis    bool    // one is configured
	isStalled   bool    // see [redisclient.Health.IsStalled]
}

// Cluster returns the current view of the cluster.
func (l *Limiter) Cluster() ClusterView { return l.view().ClusterView }

func (l *Limiter) view() view { return l.viewAt(l.now()) }

func (l *Limiter) viewAt(now instant) view {
	v := view{now: now, outageStart: now, hasRedis: l.redis != nil, isStalled: l.health.IsStalled(int64(now))}
	v.Local = !l.health.IsAvailable()
	if v.Local {
		v.outageStart = instant(l.health.DownSince())
	}
	v.Members = l.size.get(now, v.Local && v.hasRedis)
	v.WithoutRedis = min(int(l.size.withoutRedis.Load()), v.Members-1)
	return v
}

// shares returns how many of the equal shares of a limit this node may draw on. Each node without Redis keeps one.
func (v view) shares(limit *Limit) int {
	switch {
	case v.Local:
		return 1
	case limit.Kind == Quota:
		return v.Members // nodes without Redis would not use up their share, and it would be missing
	}
	return v.Members - v.WithoutRedis
}

const (
	sizeMemory  = time.Minute
	sizeRefresh = 100 * time.Millisecond
)

// clusterSize is the number by which limits are divided without Redis. It is the largest size of the last minute,
// because a node that loses Redis often loses its peers too. While this node has no Redis, the number only shrinks by
// the nodes that left gracefully.
type clusterSize struct {
	members             func() int // live nodes, including this one; nil: 1
	departed            func() int // total nodes that left gracefully; nil: 0
	membersWithoutRedis func() int // other nodes without Redis; nil: 0
	minimum             int

	current      atomic.Int64
	withoutRedis atomic.Int64 // result of membersWithoutRedis
	due          atomic.Int64 // the instant of the next refresh

	mu           sync.Mutex
	seen         []sizeAt // newest last. Earlier ones are larger, so the first is the largest
	lastDeparted int      // result of departed
}

type sizeAt struct {
	at   instant
	size int
}

func newClusterSize(o Options) *clusterSize {
	c := &clusterSize{
		members:             o.Size,
		departed:            o.Departed,
		membersWithoutRedis: o.MembersWithoutRedis,
		minimum:             max(o.MinNodes, 1),
	}
	c.refreshLocked(0, false)
	return c
}

// get returns the divisor. If hold is true, nodes that have disappeared still count.
func (c *clusterSize) get(now instant, hold bool) int {
	if now >= instant(c.due.Load()) && c.mu.TryLock() {
		c.refreshLocked(now, hold)
		c.mu.Unlock()
	}
	size := int(c.current.Load())
	if c.members != nil { // growth counts at once, or a new node would take a whole quota as its share
		size = max(size, min(c.members(), redisclient.MaxMembers))
	}
	return size
}

func (c *clusterSize) refreshLocked(now instant, hold bool) {
	c.due.Store(int64(now.add(sizeRefresh)))
	if c.membersWithoutRedis != nil {
		c.withoutRedis.Store(int64(max(c.membersWithoutRedis(), 0)))
	}
	size := c.minimum
	if c.members != nil {
		size = min(max(size, c.members()), redisclient.MaxMembers)
	}
	if c.departed != nil {
		departed := c.departed()
		for i := range c.seen {
			c.seen[i].size -= departed - c.lastDeparted
		}
		c.lastDeparted = departed
	}
	for len(c.seen) > 0 && c.seen[len(c.seen)-1].size <= size {
		c.seen = c.seen[:len(c.seen)-1]
	}
	c.seen = append(c.seen, sizeAt{at: now, size: size})
	for !hold && now.sub(c.seen[0].at) > sizeMemory {
		c.seen = c.seen[1:]
	}
	c.current.Store(int64(c.seen[0].size))
}
