package redisclient

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/rs/zerolog"
)

const (
	// maxProbeKeys is how many key names are tried to find one that hashes to each master of a Redis Cluster. The
	// search must be bounded, because it can be futile: a hash tag in the key prefix puts all keys, and so all limits,
	// on one master.
	maxProbeKeys = 4096
	// redirectKeys is how many keys [findRedirect] reads. With that many, some are all but certain to belong
	// to another master if the server is part of a Redis Cluster.
	redirectKeys = 32

	// counterTTL is the time after which the counter of a stopped node expires. It must outlast any outage, because an
	// expired counter looks like a data loss.
	counterTTL = 7 * 24 * time.Hour
	// probesPerExpire is the number of probes after which a running node renews the TTL of its counter.
	probesPerExpire = 600

	// minRoundTrip is the time of a probe that has taken no longer than the lag of the node. 0 would mean no reply.
	minRoundTrip = time.Microsecond
)

// prober verifies that each master accepts writes and replies in time. It increments a counter for this node on each
// master. If a counter is not higher than last time, that master has lost data.
type prober struct {
	client *Client
	node   string // a random name for this process

	roundTrips *roundTrips
	nonces     *nonceReader
	nonceLog   zerolog.Logger // writes at most one line a minute

	hasAllKeys atomic.Bool // checkRedirects has found that the server serves all keys

	mu     sync.Mutex
	counts map[string]int64 // the last value of each counter, by key
}

// probe increments the counters on all masters concurrently, and reports whether any master has lost data.
func (p *prober) probe(ctx context.Context) (lostData bool, err error) {
	ctx, cancel := p.client.WithTimeout(ctx, p.client.SetupTimeout)
	defer cancel()

	keys, err := p.keys(ctx)

	var slowest time.Duration // of the masters that have replied
	var increments sync.WaitGroup
	for _, key := range keys {
		increments.Go(func() {
			count, took, incrementErr := p.increment(ctx, key)

			p.mu.Lock()
			defer p.mu.Unlock()

			if count > 0 {
				lostData = lostData || count <= p.counts[key]
				p.counts[key] = count
				slowest = max(slowest, took)
			}
			err = errors.Join(err, incrementErr)
		})
	}
	increments.Wait()

	if slowest > 0 {
		p.roundTrips.add(slowest, p.client.Timeout)
	}
	if err != nil {
		return lostData, err
	}

	// Limits work without nonces, so the probe has succeeded. Only a refusal is logged, such as one by an ACL: the next
	// probe reports a Redis that has stopped replying.
	if err := p.nonces.read(ctx, p.client); IsReply(err) {
		p.nonceLog.Warn().Err(p.client.withAdvice(err)).Msg("redis: cannot check that all nodes use the same server")
	}
	return lostData, nil
}

// keys returns the Redis keys of this node's probe counters, one on each master.
func (p *prober) keys(ctx context.Context) (keys []string, err error) {
	name := p.client.Prefix + "probes:" + p.node

	cluster, isCluster := p.client.UniversalClient.(*redis.ClusterClient)
	if !isCluster {
		return []string{name}, p.checkRedirects(ctx, name)
	}

	var masters atomic.Int64
	err = cluster.ForEachMaster(ctx, func(context.Context, *redis.Client) error {
		masters.Add(1)
		return nil
	})
	if err != nil {
		return nil, err
	}

	// Try one name after the other until each master has a key.
	covered := map[*redis.Client]bool{}
	for i := 0; i < maxProbeKeys && len(keys) < int(masters.Load()); i++ {
		key := name + ":" + strconv.Itoa(i)
		master, err := cluster.MasterForKey(ctx, key) // needs no call
		if err != nil {
			return nil, err
		}

		if !covered[master] {
			covered[master] = true
			keys = append(keys, key)
		}
	}

	return keys, nil
}

// checkRedirects detects a wrong redis.mode: it fails if the server is one of several masters in a Redis Cluster,
// although the client is not in cluster mode. It reads several keys and looks for a MOVED reply. Without this check,
// probes would succeed if their key happened to be on this master, and would close the breaker although most calls
// fail.
func (p *prober) checkRedirects(ctx context.Context, name string) error {
	if p.hasAllKeys.Load() {
		return nil
	}

	err := findRedirect(ctx, p.client.Pipeline(), name)
	if redis.HasErrorPrefix(err, "MOVED") {
		return err
	}

	// A proxy that hides its shards sends no redirects. Find out now, before the call of a request is refused.
	if err == nil {
		p.client.learnOfShards(p.client.Eval(ctx, "return 0", []string{name + ":{a}", name + ":{b}"}).Err())
	}

	// The probe reports any other error.
	p.hasAllKeys.Store(err == nil)
	return nil
}

// findRedirect reads several keys that begin with name and do not exist. It returns the MOVED error if one of them
// belongs to another server, and nil if this server has replied for them.
func findRedirect(ctx context.Context, pipe redis.Pipeliner, name string) error {
	for i := range redirectKeys {
		pipe.Get(ctx, name+":"+strconv.Itoa(i))
	}
	commands, err := pipe.Exec(ctx)

	for _, command := range commands {
		if redis.HasErrorPrefix(command.Err(), "MOVED") {
			return command.Err()
		}
	}

	if errors.Is(err, redis.Nil) {
		return nil
	}
	return err
}

// increment increments a counter and returns its new value, or 0 if Redis has not replied, and the time that the call
// took without the lag of this node. It returns [ErrLate] if Redis is slower than a request would wait.
//
// It repeats a slow call once, because the first command on a new connection also waits for the handshakes. Otherwise
// the breaker could stay open forever, although Redis is fast enough on established connections.
func (p *prober) increment(ctx context.Context, key string) (count int64, took time.Duration, err error) {
	for range 2 {
		start := time.Now()
		count, err = p.client.Incr(ctx, key).Result()
		if isNoCounter(err) {
			// Reset the counter, or all later probes would fail too. After any other error, such as READONLY, the reset
			// could reach a new master, and look like a data loss there.
			err = p.client.Set(ctx, key, 1, 0).Err()
			if err == nil {
				count = 1
			}
		}
		lag := p.client.lag()
		took = max(time.Since(start)-lag, minRoundTrip)

		if count%probesPerExpire == 1 {
			p.client.Expire(ctx, key, counterTTL)
		}

		// A call can lag several times, for example while it waits for a connection, so took can still be too long.
		if err != nil || took <= p.client.Timeout+extensionFor(lag) {
			return count, took, err
		}
	}

	return count, took, ErrLate
}

// isNoCounter reports whether INCR has failed because another program has written its key.
func isNoCounter(err error) bool {
	return redis.HasErrorPrefix(err, "WRONGTYPE") ||
		redis.HasErrorPrefix(err, "value is not an integer") ||
		redis.HasErrorPrefix(err, "increment or decrement would overflow")
}
