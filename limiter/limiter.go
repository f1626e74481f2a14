package limiter

import (
	"context"
	cryptorand "crypto/rand"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/redis/go-redis/v9"
	"github.com/rs/zerolog"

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
	// MinMembers is the smallest number by which limits are divided without Redis.
	MinMembers int
	// Size returns the number of nodes, including this one. Departed returns how many others have said that they stop, since the start.
	// MembersWithoutRedis returns how many others have no Redis. All are called several times a second and must not block. nil: this is
	// the only node.
	Size, Departed, MembersWithoutRedis func() int
	// OnMode receives [Limiter.Mode] at the start and after each change. It must not block. nil: nothing is called.
	OnMode func(mode string)
	// Now is the clock of this node. nil: time.Now. The limits use the clock of Redis.
	Now func() time.Time
	// Rand returns random numbers from 0 to 1. nil: math/rand.
	Rand func() float64

	Log        zerolog.Logger
	Registerer prometheus.Registerer // nil: no metrics
}

// Limiter decides which requests are admitted. All methods are safe for concurrent use.
type Limiter struct {
	log     zerolog.Logger
	clock   func() time.Time
	created time.Time
	timeout time.Duration // for a call of Redis
	prefix  string        // of all keys
	onMode  func(mode string)
	modeMu  sync.Mutex   // held while onMode runs
	epoch   atomic.Int64 // see wallTime

	slotPrefix string // of the names of this node
	slots      atomic.Uint64
	renewSlots chan struct{} // receives a value when Redis must learn of all requests in progress

	store   *store
	size    *clusterSize
	metrics *metrics
	queries sync.Pool

	listening sync.Once // from the first request on that waits in line

	redis   *remote // nil: there is no Redis, and breaker and batcher are not used
	breaker *breaker
	batcher *batcher

	background
}

// background is the work that no request waits for.
type background struct {
	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup

	reconciling    atomic.Bool // Redis does not know all admitted requests yet
	redisLostData  atomic.Bool // and this node has not restored yet what it knows
	warnedEviction atomic.Bool
	loggedCause    atomic.Bool            // of the current outage
	reason         atomic.Pointer[string] // of the last outage; nil: there was none
}

// New returns a running limiter. It does not wait for Redis. The caller must call [Limiter.Close].
func New(o Options) *Limiter {
	l := newLimiter(o)
	l.registerGauges(o.Registerer)
	l.reportMode()
	if l.redis != nil {
		l.start()
	}
	return l
}

// newLimiter returns a limiter that does nothing in the background.
func newLimiter(o Options) *Limiter {
	l := &Limiter{
		log: o.Log, clock: o.Now, onMode: o.OnMode,
		size: newClusterSize(o), metrics: newMetrics(o.Registerer),
	}
	if l.clock == nil {
		l.clock = time.Now
	}
	if l.onMode == nil {
		l.onMode = func(string) {}
	}
	l.created = l.clock()
	l.epoch.Store(l.created.UnixNano())
	l.slotPrefix, l.renewSlots = cryptorand.Text()+":", make(chan struct{}, 1)
	l.store = newStore(maxBuckets, l.metrics)
	l.queries.New = func() any { return newQuery() }
	l.ctx, l.stop = context.WithCancel(context.Background())
	random := o.Rand
	if random == nil {
		random = rand.Float64
	}
	if o.Redis != nil {
		l.prefix, l.timeout = o.Redis.Prefix, o.Redis.Timeout
	}
	l.breaker = newBreaker(l.timeout, random, l.onRedisLost)
	if o.Redis != nil {
		l.connect(o.Redis)
	}
	return l
}

func (l *Limiter) connect(client *redisclient.Client) {
	_, isCluster := client.UniversalClient.(*redis.ClusterClient)
	l.redis = &remote{
		client: client.UniversalClient, epoch: &l.epoch, isCluster: isCluster, digest: scriptDigest(),
		timeout: l.timeout, dialTimeout: client.DialTimeout, prefix: l.prefix,
		breaker: l.breaker, metrics: l.metrics, store: l.store, now: l.now, conditions: l.conditions,
	}
	l.batcher = newBatcher(l.redis.send, l.redis.drop)
}

// start starts what runs in the background.
func (l *Limiter) start() {
	l.batcher.start(l.ctx)
	p := &prober{
		breaker: l.breaker, probe: l.probe, membersWithoutRedis: func() int { return int(l.size.withoutRedis.Load()) },
		prepare: l.prepareRedis, everySecond: l.reportDebts, onRecovery: l.onRedisRecovered, now: l.now,
	}
	if l.size.membersWithoutRedis != nil {
		p.membersWithoutRedis = l.size.membersWithoutRedis
	}
	l.running.Go(func() { p.run(l.ctx) })
	l.running.Go(func() { l.runSlots(l.ctx) })
}

// now returns the time since the limiter was created, in nanoseconds. It is never 0, which stands for an unknown time.
func (l *Limiter) now() int64 { return max(int64(l.clock().Sub(l.created)), 0) + 1 }

// wallTime returns the time that decides when a quota starts again. It is that of Redis if there is one, so that all nodes agree.
func (l *Limiter) wallTime(now int64) time.Time { return time.Unix(0, l.epoch.Load()+now) }

func (l *Limiter) conditions() conditions { return l.conditionsAt(l.now()) }

func (l *Limiter) conditionsAt(now int64) conditions {
	alone := l.redis == nil || !l.breaker.closed()
	members, redisAt := l.size.get(now, alone && l.redis != nil), now
	if alone {
		redisAt = l.breaker.openedAt.Load()
	}
	withoutRedis := min(int(l.size.withoutRedis.Load()), members-1)
	return conditions{
		now: now, members: members, withoutRedis: withoutRedis, alone: alone, redisAt: redisAt,
		isSilent: l.breaker.silence.lasts(now, int64(l.timeout)),
	}
}

// Mode returns [ModeRedis] if Redis decides. After an outage, Redis must first learn what was admitted without it.
func (l *Limiter) Mode() string {
	if l.redis != nil && l.breaker.closed() && !l.reconciling.Load() {
		return ModeRedis
	}
	return ModeLocal
}

// Reason returns why Redis does not decide: one of the Reason constants, or "" if it does or is not configured.
func (l *Limiter) Reason() string {
	if reason := l.reason.Load(); reason != nil && l.Mode() == ModeLocal {
		return *reason
	}
	return ""
}

// reportMode has a lock, so that the last call has the current mode.
func (l *Limiter) reportMode() {
	l.modeMu.Lock()
	defer l.modeMu.Unlock()
	l.onMode(l.Mode())
}

// Retain forgets what this node knows about limits whose ID is not in ids.
func (l *Limiter) Retain(ids map[string]bool) { l.store.retain(ids) }

// Close stops the background work, tells Redis what this node has admitted, and returns the tokens that it has leased. Later checks
// are decided by this node alone.
func (l *Limiter) Close() {
	l.stop()
	if l.redis == nil {
		return
	}
	l.batcher.workers.Wait()
	l.running.Wait()
	l.reportDebts(context.Background())
	l.store.returnLeases(l.conditions())
	ctx, cancel := context.WithTimeout(context.Background(), leaseReturnTime)
	defer cancel()
	l.reportDebts(ctx)
	l.reportSlots(context.Background(), false)
	l.breaker.reopen()
}

// BucketState is what a caller has used of a limit.
type BucketState struct {
	Capacity   int
	Used       int // tokens, or requests in progress
	Remaining  int
	ResetAfter time.Duration // as in [Decision]
}

// Return gives tokens back to a bucket and returns its state afterwards. With 0 tokens, it only reads the state. Tokens of a
// concurrency limit cannot be returned. Without Redis, the state is what this node knows, and the tokens are returned later.
func (l *Limiter) Return(b Bucket, tokens int) BucketState {
	q := l.newQuery([]Bucket{b}, l.now())
	bucket := l.store.find(q, l.now())
	l.refresh(bucket) // the node may not know yet how much there is to return
	if tokens > 0 && b.Limit.Block > 0 {
		l.Return(Bucket{Limit: b.Limit.failures(), Key: b.Key}, tokens)
	}
	if tokens > 0 && b.Limit.Kind != Concurrency {
		l.store.returnTokens(bucket, tokens, l.conditions())
		l.refresh(bucket)
	}
	return l.store.state(bucket, l.now())
}

// CountFailure counts a failed request of a limit with [Limit.Block]. After too many, it empties the bucket on all nodes for that time.
//
// The failures have a bucket of their own. In that of the limit, requests whose result is not known yet have reserved tokens. If these
// counted, people who log in at the same time could be blocked.
func (l *Limiter) CountFailure(ctx context.Context, b Bucket) {
	var failure []Reservation
	l.Check(ctx, []Bucket{{Limit: b.Limit.failures(), Key: b.Key}}, &failure)
	if len(failure) > 0 && failure[0].Remaining > 0 { // the decision does not describe global and shadow limits
		return
	}
	now := l.now()
	bucket := l.store.find(l.newQuery([]Bucket{b}, now), now)
	l.store.block(bucket, b.Limit, now)
	l.report(bucket, l.conditions())
}

// report lets Redis learn of the changes of a bucket, without waiting for that.
func (l *Limiter) report(b *bucket, c conditions) {
	if c.alone {
		return // it learns of them later
	}
	if call := l.store.debtQuery([]*bucket{b}, c); !l.batcher.add(call) {
		l.redis.drop(call)
	}
}

// refresh reports the debt of a bucket to Redis, and reads it.
func (l *Limiter) refresh(b *bucket) {
	if l.redis != nil && l.breaker.closed() {
		l.redis.send([]*query{l.store.debtQuery([]*bucket{b}, l.conditions())})
	}
}

// reportDebts charges in Redis what this node has admitted without it. If Redis has lost data, it also restores what this node
// knows. During an outage, it does nothing.
func (l *Limiter) reportDebts(ctx context.Context) {
	if !l.breaker.closed() {
		return
	}
	lostData := l.redisLostData.Swap(false)
	debtors := l.store.debtors(l.conditions(), lostData)
	for len(debtors) > 0 && l.breaker.closed() {
		n := min(len(debtors), debtorsPerCall)
		l.redis.send([]*query{l.store.debtQuery(debtors[:n], l.conditions())})
		debtors = debtors[n:]
		if len(debtors) > 0 && !sleep(ctx, debtPause) {
			return
		}
	}
	if len(debtors) > 0 && lostData {
		l.redisLostData.Store(true) // Redis has failed again
	}
}

func (l *Limiter) onRedisLost(cause error) {
	l.reconciling.Store(true)
	l.renewAllSlots() // this node now decides who starts next
	l.metrics.toLocal.Inc()
	reason := reasonOf(cause)
	l.reason.Store(&reason)
	l.loggedCause.Store(reason != ReasonTimeout)
	l.log.Warn().Str("reason", reason).Err(cause).Int("members", l.conditions().members).Msg("limiter: redis unavailable, using local limits")
	l.reportMode()
}

func (l *Limiter) onRedisRecovered(ctx context.Context) {
	l.reportDebts(ctx)
	l.renewAllSlots()
	l.reconciling.Store(false)
	if !l.breaker.closed() {
		return // Redis has failed again
	}
	l.loggedCause.Store(false)
	l.metrics.toRedis.Inc()
	l.log.Info().Msg("limiter: redis available again")
	l.reportMode()
}

// probe calls Redis. If an outage has begun with timeouts, it logs the first other error, because somebody may have to correct a
// password or certificate.
func (l *Limiter) probe(ctx context.Context) error {
	lostData, err := l.redis.probe(ctx)
	if lostData {
		l.log.Warn().Msg("limiter: redis has lost data, restoring what this node knows")
		l.redisLostData.Store(true)
		l.reportDebts(ctx)
		l.renewAllSlots()
	}
	if err != nil && !isTimeout(err) && ctx.Err() == nil && !l.breaker.closed() && !l.loggedCause.Swap(true) {
		l.log.Warn().Err(err).Msg("limiter: cannot use redis")
	}
	return err
}

func (l *Limiter) renewAllSlots() {
	select {
	case l.renewSlots <- struct{}{}:
	default: // it is about to happen
	}
}

func (l *Limiter) prepareRedis(ctx context.Context) {
	l.redis.prepare(ctx)
	if policy := l.redis.evictionPolicy(ctx); policy != "" && !l.warnedEviction.Swap(true) {
		l.log.Warn().Str("maxmemory_policy", policy).
			Msg("limiter: redis may evict buckets, which fills them; set maxmemory-policy noeviction")
	}
	l.restoreLineSlots(ctx)
}
