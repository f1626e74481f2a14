package redisclient

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// keysPerPage is how many keys one SCAN looks at. Redis runs one command at a time, so a larger page would delay
	// the calls for rate limits. This one takes about a millisecond.
	keysPerPage = 1000
	// minPageTimeout is the least time that a page gets. It is generous, because one late page fails the whole scan.
	minPageTimeout = 2 * time.Second
	// clusterSlots is the number of hash slots in a Redis Cluster.
	clusterSlots = 16384
)

var errSlotsMoved = errors.New("hash slots of the Redis Cluster have moved to another server during the scan")

// KeyScan describes the keys that [Client.ScanKeys] reads. Its functions are never called concurrently.
type KeyScan struct {
	// Suffix selects the keys that end with it, among those that begin with [Client.Prefix].
	Suffix string
	// Select returns the keys to read for such a key, or nil to skip it. They are read atomically, so they must be in
	// the same hash slot.
	Select func(key string) []string
	// Visit receives the selected keys with their values. A missing value is empty. The same keys may be visited twice.
	// An error ends the scan.
	Visit func(keys, values []string) error
}

// ScanKeys reads keys from all masters. If it returns no error, it has visited every key that has existed all the time.
//
// It takes time in proportion to all keys in Redis. Its errors include the [Client.Advice].
func (c *Client) ScanKeys(ctx context.Context, scan KeyScan) error {
	var err error
	switch client := c.UniversalClient.(type) {
	case *redis.ClusterClient:
		err = c.scanCluster(ctx, client, scan)
	case *redis.Client:
		err = c.scanMaster(ctx, client, scan)
	default:
		panic(fmt.Sprintf("BUG: unknown type of client: %T", client))
	}

	if advice := c.Advice(err); advice != "" {
		return fmt.Errorf("%w; %s", err, advice)
	}
	return err
}

// scanCluster scans one master after the other.
//
// SCAN knows nothing about hash slots. It would silently miss the keys of a slot that has no master, or that moves to a
// master that was already scanned. So scanCluster compares the slots before and after.
func (c *Client) scanCluster(ctx context.Context, cluster *redis.ClusterClient, scan KeyScan) error {
	before, err := slotOwners(ctx, cluster)
	if err != nil {
		return err
	}

	var oneAtATime sync.Mutex
	err = cluster.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
		oneAtATime.Lock()
		defer oneAtATime.Unlock()

		if err := c.scanMaster(ctx, master, scan); err != nil {
			return fmt.Errorf("%s: %w", master.Options().Addr, err)
		}
		return nil
	})
	if err != nil {
		return err
	}

	after, err := slotOwners(ctx, cluster)
	if err != nil {
		return err
	}
	if !slices.Equal(before, after) {
		return errSlotsMoved
	}
	return nil
}

// slotOwners returns the ID of the master of each hash slot. It fails if a slot has none.
func slotOwners(ctx context.Context, cluster *redis.ClusterClient) ([]string, error) {
	ranges, err := cluster.ClusterSlots(ctx).Result()
	if err != nil {
		return nil, err
	}

	owners := make([]string, clusterSlots)
	for _, r := range ranges {
		for slot := max(r.Start, 0); slot <= min(r.End, clusterSlots-1) && len(r.Nodes) > 0; slot++ {
			owners[slot] = r.Nodes[0].ID + " " + r.Nodes[0].Addr
		}
	}

	if slot := slices.Index(owners, ""); slot >= 0 {
		return nil, fmt.Errorf("hash slot %d of the Redis Cluster has no master", slot)
	}
	return owners, nil
}

// globSyntax matches the characters that have a meaning in a pattern for SCAN.
var globSyntax = regexp.MustCompile(`[*?\[\]\\]`)

// scanMaster scans one server.
func (c *Client) scanMaster(ctx context.Context, master *redis.Client, scan KeyScan) error {
	// Use a single connection. After a failover, another connection would reach another server, on which the cursor has
	// another meaning, and the scan would silently skip keys.
	conn := master.WithTimeout(max(c.SetupTimeout, minPageTimeout)).Conn()
	defer conn.Close()

	escape := func(text string) string { return globSyntax.ReplaceAllString(text, `\$0`) }
	pattern := escape(c.Prefix) + "*" + escape(scan.Suffix)

	var cursor uint64
	for {
		found, next, err := conn.Scan(ctx, cursor, pattern, keysPerPage).Result()
		if err != nil {
			return err
		}
		if err := visitPage(ctx, conn, found, scan); err != nil {
			return err
		}

		if next == 0 {
			return nil
		}
		cursor = next
	}
}

// visitPage reads the values for the keys that one SCAN has found, in one round trip.
func visitPage(ctx context.Context, conn *redis.Conn, found []string, scan KeyScan) error {
	var selections [][]string
	var reads []*redis.SliceCmd

	pipe := conn.Pipeline()
	for _, key := range found {
		if keys := scan.Select(key); keys != nil {
			selections = append(selections, keys)
			reads = append(reads, pipe.MGet(ctx, keys...))
		}
	}
	if _, err := pipe.Exec(ctx); err != nil {
		return err
	}

	for i, keys := range selections {
		replies := reads[i].Val()
		if len(replies) != len(keys) {
			return fmt.Errorf("MGET has returned %d values, want %d", len(replies), len(keys))
		}

		values := make([]string, len(keys))
		for j, reply := range replies {
			values[j], _ = reply.(string) // nil if the key is missing
		}
		if err := scan.Visit(keys, values); err != nil {
			return err
		}
	}
	return nil
}
