package losses

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// Retention is how long a loss is kept: as long as the longest history, and the month before it.
const Retention = (limiter.MaxHistoryDays + 35) * 24 * time.Hour

const (
	// evictionsTime is how long the reading of a server that is no longer seen is kept.
	evictionsTime = 65 * 24 * time.Hour
	// tombstoneTime is how long the entry of a node that has sent its usage is kept, to replace older copies.
	tombstoneTime = 24 * time.Hour
	// firstStartTime is how long after the markers were set a missing record still means a first start.
	firstStartTime = 10 * time.Second

	// maxRecordBytes bounds the encoded record. It has room for about 5,000 nodes.
	maxRecordBytes = 512 << 10
	// maxGeneration keeps the generation among the numbers that Lua represents exactly.
	maxGeneration = 1e13
)

// record is what is known about the usage in Redis. Its JSON is stored in Redis, and sent to the other nodes. All times
// are on the Redis clock.
type record struct {
	CountingSince time.Time `json:"counting_since,omitzero"` // the latest start that a node has seen in the markers
	Generation    int64     `json:"generation,omitzero"`     // the highest value that a node has seen in Redis
	LostAt        time.Time `json:"lost_at,omitzero"`        // when a data loss was last noticed
	EvictedAt     time.Time `json:"evicted_at,omitzero"`     // when an eviction was last noticed

	Unsent    map[string]unsent    `json:"unsent,omitempty"`    // by node
	Evictions map[string]evictions `json:"evictions,omitempty"` // by Redis server
}

// unsent is the usage that one node has not sent to Redis. Only that node changes it.
type unsent struct {
	Periods []string  `json:"periods,omitempty"` // is empty in a tombstone
	At      time.Time `json:"at"`                // increases with each change
}

// evictions is the latest reading of a server's counter of evicted keys.
type evictions struct {
	Count int64     `json:"count"`
	At    time.Time `json:"at"`
}

func decodeRecord(data []byte) (r record, err error) {
	if err := json.Unmarshal(data, &r); err != nil {
		return record{}, err
	}
	if r.Generation > maxGeneration {
		return record{}, fmt.Errorf("the generation must be at most %g, got %d", maxGeneration, r.Generation)
	}
	return r, nil
}

// merge adds what another copy knows. The order of merges does not matter.
func (r *record) merge(other record) {
	// Two different starts mean that the later Redis lacks what the earlier one has counted.
	areBothKnown := !r.CountingSince.IsZero() && !other.CountingSince.IsZero()
	if areBothKnown && !r.CountingSince.Equal(other.CountingSince) {
		r.LostAt = latest(r.LostAt, r.CountingSince, other.CountingSince)
	}

	r.CountingSince = latest(r.CountingSince, other.CountingSince)
	r.Generation = max(r.Generation, other.Generation)
	r.LostAt = latest(r.LostAt, other.LostAt)
	r.EvictedAt = latest(r.EvictedAt, other.EvictedAt)

	for node, entry := range other.Unsent {
		if entry.At.After(r.Unsent[node].At) {
			r.Unsent[node] = entry
		}
	}
	for server, reading := range other.Evictions {
		if reading.At.After(r.Evictions[server].At) {
			r.Evictions[server] = reading
		}
	}
}

// observe compares what Redis shows now with what was known before.
func (r *record) observe(o observation) {
	// What a server has evicted before the gateway began to use it was not usage.
	isFirstStart := r.CountingSince.IsZero() && o.at.Sub(o.countingSince) < firstStartTime

	for server, count := range o.evictions {
		// The count can also be lower than before, after CONFIG RESETSTAT.
		if count > 0 && count != r.Evictions[server].Count && !isFirstStart {
			r.EvictedAt = latest(r.EvictedAt, o.at)
		}
		r.Evictions[server] = evictions{Count: count, At: o.at}
	}

	if o.isBehind {
		r.LostAt = latest(r.LostAt, o.at)
	}
	r.merge(record{CountingSince: o.countingSince})
}

// expire deletes the entries that no longer concern a period that can be listed.
func (r *record) expire(now time.Time) {
	maps.DeleteFunc(r.Unsent, func(_ string, entry unsent) bool {
		age := now.Sub(entry.At)
		return age > Retention || (len(entry.Periods) == 0 && age > tombstoneTime)
	})
	maps.DeleteFunc(r.Evictions, func(_ string, reading evictions) bool { return now.Sub(reading.At) > evictionsTime })

	// If there are too many entries, give up the details, but not the warning.
	if data, _ := json.Marshal(r); len(data) > maxRecordBytes {
		clear(r.Unsent)
		clear(r.Evictions)
		r.LostAt = latest(r.LostAt, now)
	}
}

// warnings implements [Tracker.Warnings].
func (r *record) warnings(period string, start time.Time) (warnings []string) {
	if !r.LostAt.Before(start) {
		warnings = append(warnings, fmt.Sprintf(
			"Redis lost data or was replaced at %s, and the nodes could only restore the usage that they knew",
			format(r.LostAt)))
	}

	if !r.EvictedAt.Before(start) {
		warnings = append(warnings, fmt.Sprintf(
			"Redis evicted keys until %s, so callers may be missing (set maxmemory-policy noeviction)",
			format(r.EvictedAt)))
	}

	var unsentAt time.Time
	for _, entry := range r.Unsent {
		if slices.Contains(entry.Periods, period) {
			unsentAt = latest(unsentAt, entry.At)
		}
	}
	if !unsentAt.IsZero() {
		warnings = append(warnings, fmt.Sprintf(
			"a node has not reported all its usage and refunds to Redis around %s", format(unsentAt)))
	}

	return warnings
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

func format(t time.Time) string { return t.UTC().Format(time.RFC3339) }
