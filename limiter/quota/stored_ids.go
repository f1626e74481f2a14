package quota

import (
	"context"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// StoredID is the ID and the window of a quota that has counts in Redis.
type StoredID struct{ ID, Window string }

// StoredIDs returns the quotas that have a count in any period. It scans all keys of Redis.
func StoredIDs(ctx context.Context, redis *redisclient.Client) (map[StoredID]bool, error) {
	found := map[StoredID]bool{}
	note := func(key string) (toRead []string) {
		if name, isCount := parseCountKey(redis.Prefix, key); isCount {
			found[StoredID{ID: name.limitID, Window: windowOfPeriod(name.period)}] = true
		}
		return nil
	}

	err := redis.ScanKeys(ctx, redisclient.KeyScan{Suffix: countSuffix, Select: note})
	return found, err
}

// windowOfPeriod returns the window that a result of [periodName] belongs to.
func windowOfPeriod(name string) string {
	switch {
	case name == limiter.Lifetime:
		return limiter.Lifetime
	case strings.Contains(name, "W"):
		return limiter.Week
	case strings.Count(name, "-") == 1:
		return limiter.Month
	}
	return limiter.Day
}
