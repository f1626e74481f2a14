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

// nextGenerationScript raises the counter KEYS[1] above both its own value and ARGV[1], and returns its previous value.
// A value that is not a number up to ARGV[2] counts as 0.
const nextGenerationScript = `
local stored = tonumber(redis.call("MGET", KEYS[1])[1] or 0) or 0
if not (stored >= 0 and stored < tonumber(ARGV[2])) then
  stored = 0
end
redis.call("SET", KEYS[1], math.max(stored, tonumber(ARGV[1])) + 1)
return stored`

// observation is what Redis has shown about itself at one time.
type observation struct {
	at            time.Time
	countingSince time.Time
	evictions     map[string]int64 // see [redisclient.Client.Evictions]
	generation    int64
	wasBehind     bool // the generation was lower than a node has seen before
}

// observe reads the state of Redis, and advances its generation. knownGeneration must have been in Redis before the
// call.
func observe(ctx context.Context, client *redisclient.Client, knownGeneration int64) (o observation, err error) {
	if o.at, err = client.Time(ctx).Result(); err != nil {
		return observation{}, err
	}
	if o.countingSince, err = readMarkers(ctx, client, o.at); err != nil {
		return observation{}, err
	}
	if o.evictions, err = client.Evictions(ctx); err != nil {
		return observation{}, err
	}

	key := client.Prefix + "losses:generation"
	stored, err := client.Eval(ctx, nextGenerationScript, []string{key}, knownGeneration, maxGeneration).Int64()
	if err != nil {
		return observation{}, err
	}

	o.generation = max(stored, knownGeneration) + 1
	o.wasBehind = stored < knownGeneration
	return o, nil
}

// readMarkers sets the missing markers to now, and returns the latest of all. They never expire.
func readMarkers(ctx context.Context, client *redisclient.Client, now time.Time) (since time.Time, err error) {
	var reads []*redis.SliceCmd

	pipe := client.Pipeline()
	for i := range markers {
		key := client.Prefix + "losses:since:" + strconv.Itoa(i)
		pipe.SetNX(ctx, key, now.UTC(), 0)
		reads = append(reads, pipe.MGet(ctx, key)) // GET would fail for a key of another type
	}
	if _, err := pipe.Exec(ctx); err != nil {
		return time.Time{}, err
	}

	for _, read := range reads {
		for _, value := range read.Val() {
			marker, _ := time.Parse(time.RFC3339Nano, fmt.Sprint(value)) // a foreign value is ignored
			since = latest(since, marker)
		}
	}
	return since, nil
}
