package limiter

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/redis/go-redis/v9"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// Results of [Limiter.Mode].
const (
	ModeRedis = "redis" // the limits hold for the whole cluster
	ModeLocal = "local" // each node enforces its share
)

// Options configure a [Limiter].
type Options struct {
	Redis *redisclient.Client // nil: each node has its own buckets
	// MinNodes is the smallest number by which limits are divided without Redis.
	MinNodes int
	// Size returns the number of nodes, including this one. Departed returns how many others have left gracefully since
	// the start. MembersWithoutRedis returns how many others have no Redis. All are called several times a second and
	// must not block. nil: this is the only node.
	Size, Departed, MembersWithoutRedis func() int
	// OnMode receives [Limiter.Mode] at the start and after each change. It must not block. nil: nothing is called.
	OnMode func(mode string)
	// Now is the clock of this node. nil: time.Now. The limits use the Redis clock.
	Now func() time.Time
	// Rand returns random numbers from 0 to 1. nil: math/rand.
	Rand func() float64

	Log        zerolog.Logger
	Registerer prometheus.Registerer // nil: no metrics
}

// Limiter decides which requests are admitted. All methods are safe for concurrent use.
type Limiter struct {
	nodeClock
	background

	log     zerolog.Logger
	prefix  string // prefix of all Redis keys
	store   *store
	size    *clusterSize
	metrics *metrics
	queries sync.Pool

	redis     *redisclient.Client // nil: there is none
	isCluster bool                // it is a Redis Cluster
	health    *redisclient.Health
	script    redisclient.Script
	batcher   *redisclient.Batcher[*query]
}

// nodeClock is the time of this node.
type nodeClock struct {
	clock   func() time.Time
	created time.Time
	epoch   atomic.Int64 // Unix time in nanoseconds at which the limiter was created, by the Redis clock
}

// now is never 0, which stands for an unknown time.
func (c *nodeClock) now() instant { return max(instant(c.clock().Sub(c.created)), 0) + 1 }

// wallTime returns the time that decides when a quota resets. It follows Redis, so that all nodes agree.
func (c *nodeClock) wallTime(now instant) time.Time { return time.Unix(0, c.epoch.Load()+int64(now)) }

// background is the work that no request waits for.
type background struct {
	ctx       context.Context
	stop      context.CancelFunc
	running   sync.WaitGroup
	listening sync.Once // starts the subscription when the first request is queued

	reconciling atomic.Bool // Redis does not know all admitted requests yet
	onMode      func(mode string)
	modeMu      sync.Mutex // held while onMode runs, so that its last call has the current mode
}

// New returns a running limiter. It does not wait for Redis. The caller must call [Limiter.Close].
func New(o Options) *Limiter {
	l := newLimiter(o)
	l.registerGauges(o.Registerer)
	l.reportMode()
	if l.redis != nil {
		l.running.Go(func() { l.batcher.Run(l.ctx) })
		l.running.Go(func() { l.health.Run(l.ctx) })
	}
	return l
}

// newLimiter returns a limiter that does nothing in the background.
func newLimiter(o Options) *Limiter {
	l := &Limiter{
		log:     o.Log,
		size:    newClusterSize(o),
		metrics: newMetrics(o.Registerer),
		redis:   o.Redis,
		script:  redisclient.NewScript(leasesScript + receiptsScript + gcraScript),
	}
	l.clock = o.Now
	l.onMode = o.OnMode
	if l.clock == nil {
		l.clock = time.Now
	}
	if o.Redis != nil {
		l.prefix = o.Redis.Prefix
		_, l.isCluster = o.Redis.UniversalClient.(*redis.ClusterClient)
	}
	l.created = l.clock()
	l.epoch.Store(l.created.UnixNano())
	l.store = newStore(rand.Text()[:12], l.metrics)
	l.queries.New = func() any { return newQuery() }
	l.ctx, l.stop = context.WithCancel(context.Background())
	l.batcher = redisclient.NewBatcher(l.send)
	l.health = redisclient.NewHealth(o.Redis, redisclient.HealthOptions{
		Now:                 func() int64 { return int64(l.now()) },
		Rand:                o.Rand,
		MembersWithoutRedis: o.MembersWithoutRedis,
		Log:                 o.Log,
	})
	l.health.Watch(&watcher{Limiter: l})
	return l
}

// Redis returns the client, which is nil without Redis, and the circuit breaker that all kinds of limits share.
func (l *Limiter) Redis() (*redisclient.Client, *redisclient.Health) { return l.redis, l.health }

// Mode returns [ModeRedis] if Redis decides. After an outage, Redis must first learn what was admitted without it.
func (l *Limiter) Mode() string {
	if l.health.IsAvailable() && !l.reconciling.Load() {
		return ModeRedis
	}
	return ModeLocal
}

// Failure returns why Redis does not decide, as [redisclient.Health.Failure] does. It is "" if it does or is
// not configured.
func (l *Limiter) Failure() string {
	if l.Mode() == ModeRedis {
		return ""
	}
	return l.health.Failure()
}

func (l *Limiter) reportMode() {
	l.modeMu.Lock()
	defer l.modeMu.Unlock()
	if l.onMode != nil {
		l.onMode(l.Mode())
	}
}

// Retain evicts the buckets of the limits whose ID is not in ids.
func (l *Limiter) Retain(ids map[string]bool) { l.store.retain(ids) }

// Close stops the background work, tells Redis what this node has admitted, and refunds its leases. Later checks are
// decided locally.
func (l *Limiter) Close() {
	l.stop()
	l.running.Wait()

	// These calls can carry refunds. Dropping them makes their buckets dirty again.
	for _, q := range l.batcher.TakePending() {
		l.drop(q)
	}

	if l.health.IsAvailable() {
		l.syncDirty(context.Background())
		v := l.view()
		l.store.updateAll(func(b *bucket) {
			b.expireLease(v)
			b.refundLease(v)
		})
		l.syncLastTime()
		l.health.Close()
	}

	if left := l.store.dirtyCount(); l.redis != nil && left > 0 {
		l.log.Warn().Int("buckets", left).Msg("limiter: stopping before redis has all usage and refunds")
	}
}

// syncLastTime repeats failed calls for up to leaseRefundTime. What a quota misses now stays on the customer's bill.
func (l *Limiter) syncLastTime() {
	const retryPause = 50 * time.Millisecond

	ctx, cancel := context.WithTimeout(context.Background(), leaseRefundTime)
	defer cancel()

	for {
		l.syncDirty(ctx)

		if l.store.dirtyCount() == 0 || !l.health.IsAvailable() {
			return
		}
		if !deadline.Sleep(ctx, retryPause) {
			return
		}
	}
}

// BucketState is what a caller has used of a limit.
type BucketState struct {
	Capacity   int
	Used       int // tokens, or requests in progress
	Remaining  int
	ResetAfter time.Duration // as in [Decision]
}

// Errors of an operator's lookup or refund, for all kinds of limits.
var (
	ErrUsageUnknown      = errors.New("the usage is unknown and was not changed, because Redis is unavailable")
	ErrRefundUnconfirmed = errors.New("the refund was not confirmed by Redis, but may still take effect; " +
		"look up the usage before you repeat it")
)

// Refund puts n tokens back into a bucket for an operator, and returns its state afterwards. With 0 tokens, it only
// reads the state. If a Redis is configured, it waits for it, and the error is [ErrUsageUnknown] or
// [ErrRefundUnconfirmed].
func (l *Limiter) Refund(b Bucket, n int) (BucketState, error) {
	bucket := l.store.find(l.newQuery([]Bucket{b}, l.now()), l.now())

	isCurrent := l.syncNow(bucket) // the node may not know yet how much there is to refund
	if !isCurrent {
		return BucketState{}, ErrUsageUnknown
	}

	if n > 0 {
		isConfirmed := l.refundOnce(bucket, tokens(n))
		if !isConfirmed {
			return BucketState{}, ErrRefundUnconfirmed
		}
	}

	return l.store.state(bucket, l.now()), nil
}
