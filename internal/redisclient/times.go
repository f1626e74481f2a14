package redisclient

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

// Times is a Redis sorted set that stores the latest time for each name, in Unix seconds, such as the last use of each
// API key.
type Times struct {
	Client *Client
	Name   string
	Keep   time.Duration // how long after its time a name is dropped; the default is 400 days
}

// Record stores the time for each name, unless Redis already has a later one.
func (t Times) Record(ctx context.Context, times map[string]int64) error {
	members := make([]redis.Z, 0, len(times))
	for name, at := range times {
		members = append(members, redis.Z{Member: name, Score: float64(at)})
	}

	keep := cmp.Or(t.Keep, valueTime)
	for batch := range slices.Chunk(members, batchFields) {
		dropUntil := int64(batch[0].Score - keep.Seconds())
		_, err := t.Client.Pipelined(ctx, func(p redis.Pipeliner) error {
			p.ZAddGT(ctx, t.key(), batch...)
			p.ZRemRangeByScore(ctx, t.key(), "-inf", fmt.Sprint(dropUntil))
			return p.Expire(ctx, t.key(), keep).Err()
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// Get returns the times of the given names. An unknown name has the time 0.
func (t Times) Get(ctx context.Context, names []string) (map[string]int64, error) {
	scores, err := t.Client.ZMScore(ctx, t.key(), names...).Result()

	times := map[string]int64{}
	for i := range min(len(scores), len(names)) {
		times[names[i]] = int64(scores[i])
	}
	return times, err
}

// Latest returns the n names with the latest times.
func (t Times) Latest(ctx context.Context, n int) (map[string]int64, error) {
	members, err := t.Client.ZRangeWithScores(ctx, t.key(), int64(-n), -1).Result()

	times := map[string]int64{}
	for _, m := range members {
		times[fmt.Sprint(m.Member)] = int64(m.Score)
	}
	return times, err
}

func (t Times) key() string { return t.Client.Prefix + "times:" + t.Name }
