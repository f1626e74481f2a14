package losses

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// markers is the number of keys that hold the time since which Redis has been counting. There are several, so that each
// shard of a Redis Cluster has some, and they move with their hash slots.
const markers = 32

// markerKey begins the keys of the markers, after the prefix of all keys. Rename it whenever the keys of the counts are
// renamed, so that the counts which then start again at 0 come with a warning.
const markerKey = "losses:counting-since:"

// generationKey holds the generation, after the prefix of all keys.
const generationKey = "losses:generation"

// nextGenerationScript raises the counter KEYS[1] above both its own value and ARGV[1], and returns it. A value that is
// not a number below ARGV[2] counts as 0.
const nextGenerationScript = `
local stored = tonumber(redis.call("MGET", KEYS[1])[1] or 0) or 0
if not (stored >= 0 and stored < tonumber(ARGV[2])) then
  stored = 0
end
local generation = math.floor(math.max(stored, tonumber(ARGV[1]))) + 1
redis.call("SET", KEYS[1], string.format("%.0f", generation))
return generation`

// observation is what Redis has shown about itself at one time.
type observation struct {
	at            time.Time
	countingSince time.Time        // zero if the markers were not read
	evictions     map[string]int64 // see [redisclient.Client.Evictions]
	isBehind      bool             // the generation is lower than a node has seen before
}

// observe reads the state of Redis. knownGeneration must have been in Redis before the call. The markers take many
// commands, so they are only read if needsMarkers is set, or if Redis is behind.
func (t *Tracker) observe(ctx context.Context, knownGeneration int64, needsMarkers bool) (o observation, err error) {
	client := t.redis
	sent := time.Now()
	if o.at, err = client.Time(ctx).Result(); err != nil {
		return observation{}, err
	}
	t.onTime(o.at, time.Since(sent))

	if o.evictions, err = client.Evictions(ctx); err != nil {
		return observation{}, err
	}

	read := client.MGet(ctx, client.Prefix+generationKey)
	if read.Err() != nil {
		return observation{}, read.Err()
	}
	generation, _ := strconv.ParseInt(textOf(read), 10, 64)
	o.isBehind = generation < knownGeneration

	if needsMarkers || o.isBehind {
		o.countingSince, err = readMarkers(ctx, client, o.at)
	}
	return o, err
}

// nextGeneration raises the generation in Redis above its own value and known, and returns it.
func nextGeneration(ctx context.Context, client *redisclient.Client, known int64) (int64, error) {
	return client.Eval(ctx, nextGenerationScript, []string{client.Prefix + generationKey}, known, maxGeneration).Int64()
}

// textOf returns the result of an MGET with one key. Unlike GET, that command does not fail for a key of another type.
func textOf(read *redis.SliceCmd) string { return fmt.Sprint(read.Val()...) }

// readMarkers sets the missing markers to now, and returns the latest of all. They never expire.
func readMarkers(ctx context.Context, client *redisclient.Client, now time.Time) (since time.Time, err error) {
	var reads []*redis.SliceCmd

	pipe := client.Pipeline()
	for i := range markers {
		key := client.Prefix + markerKey + strconv.Itoa(i)
		pipe.SetNX(ctx, key, now.UTC(), 0)
		reads = append(reads, pipe.MGet(ctx, key))
	}
	if _, err := pipe.Exec(ctx); err != nil {
		return time.Time{}, err
	}

	for _, read := range reads {
		marker, _ := time.Parse(time.RFC3339Nano, textOf(read)) // a foreign value is ignored
		since = latest(since, marker)
	}
	return since, nil
}
