package redisclient

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// maxProbeKeys is how many names are tried to find a key on each master. With a hash tag in the key prefix, all keys
// are on one master, and so are all limits.
const maxProbeKeys = 4096

// The counter of a node that has stopped expires. A running node extends it after this many probes.
const counterTTL, probesPerExpire = time.Hour, 600

// prober shows that each master accepts writes and replies in time. It increments a counter of this node on each. If
// a counter is not higher than last time, that master has lost data.
type prober struct {
	client *Client
	node   string // a random name of this process

	hasAllKeys atomic.Bool // checkRedirects has passed

	mu     sync.Mutex
	counts map[string]int64 // by key
}

func (p *prober) probe(ctx context.Context) (lostData bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, p.client.SetupTimeout)
	defer cancel()
	keys, err := p.keys(ctx)
	var all sync.WaitGroup
	for _, key := range keys {
		all.Go(func() {
			count, failure := p.increment(ctx, key)
			p.mu.Lock()
			defer p.mu.Unlock()
			if count > 0 {
				lostData = lostData || count <= p.counts[key]
				p.counts[key] = count
			}
			err = errors.Join(err, failure)
		})
	}
	all.Wait()
	return lostData, err
}

// keys returns one key for each master.
func (p *prober) keys(ctx context.Context) (keys []string, err error) {
	name := p.client.Prefix + "probes:" + p.node
	cluster, isCluster := p.client.UniversalClient.(*redis.ClusterClient)
	if !isCluster {
		return []string{name}, p.checkRedirects(ctx, name)
	}
	var masters atomic.Int64
	if err := cluster.ForEachMaster(ctx, func(context.Context, *redis.Client) error { masters.Add(1); return nil }); err != nil {
		return nil, err
	}
	covered := map[*redis.Client]bool{}
	for i := 0; i < maxProbeKeys && len(keys) < int(masters.Load()); i++ {
		key := name + ":" + strconv.Itoa(i)
		master, err := cluster.MasterForKey(ctx, key) // needs no call
		if err != nil {
			return nil, err
		}
		if !covered[master] {
			covered[master], keys = true, append(keys, key)
		}
	}
	return keys, nil
}

// checkRedirects fails if the server is one of several masters of a Redis Cluster. Otherwise, the probes would succeed
// whenever that master has their key, and end each outage although most calls fail.
func (p *prober) checkRedirects(ctx context.Context, name string) error {
	if p.hasAllKeys.Load() {
		return nil
	}
	pipe := p.client.Pipeline()
	for i := range 32 { // they are spread over all masters
		pipe.Get(ctx, name+":"+strconv.Itoa(i))
	}
	commands, err := pipe.Exec(ctx)
	for _, command := range commands {
		if redis.HasErrorPrefix(command.Err(), "MOVED") {
			return command.Err()
		}
	}
	p.hasAllKeys.Store(errors.Is(err, redis.Nil))
	return nil // the probe reports other errors
}

// increment returns the new count, or 0 without a reply. The first command on a connection takes several
// round trips, so a slow one gets a second chance. Otherwise, a node would never return to a Redis that is
// fast enough for its checks.
func (p *prober) increment(ctx context.Context, key string) (count int64, err error) {
	for range 2 {
		start := time.Now()
		count, err = p.client.Incr(ctx, key).Result()
		if isReply(err) { // if somebody has replaced the number, it must not stay broken
			if err = p.client.Set(ctx, key, 1, 0).Err(); err == nil {
				count = 1
			}
		}
		isInTime := time.Since(start) <= p.client.Timeout
		if count%probesPerExpire == 1 {
			p.client.Expire(ctx, key, counterTTL)
		}
		if err != nil || isInTime {
			return count, err
		}
	}
	return count, ErrLate
}
