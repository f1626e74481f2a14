package redisclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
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

var (
	errResharding = errors.New(
		"the Redis Cluster is moving hash slots between its servers; try again when it has finished")
	errOneShard = errors.New("the server is only one shard of a Redis Cluster: set redis.mode to cluster")
)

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
		err = c.scanOnlyServer(ctx, client, scan)
	default:
		panic(fmt.Sprintf("BUG: unknown type of client: %T", client))
	}

	if advice := c.Advice(err); advice != "" {
		return fmt.Errorf("%w; %s", err, advice)
	}
	return err
}

// dedicatedConn returns the connection for the whole scan of a server. After a failover, a second connection would
// reach another server, on which the cursor has another meaning, and the scan would silently skip keys.
func (c *Client) dedicatedConn(server *redis.Client) *redis.Conn {
	return server.WithTimeout(max(c.SetupTimeout, minPageTimeout)).Conn()
}

// scanOnlyServer scans the server of a client that is not in cluster mode. If that server is a shard of a Redis Cluster
// all the same, it must have all hash slots.
func (c *Client) scanOnlyServer(ctx context.Context, server *redis.Client, scan KeyScan) error {
	info, err := c.info(ctx, server)
	if err != nil {
		return err
	}

	if info.Item("Cluster", "cluster_enabled") != "1" {
		conn := c.dedicatedConn(server)
		defer conn.Close()

		// If INFO is forbidden, only a redirect reveals other shards.
		if err := findRedirect(ctx, conn.Pipeline(), c.Prefix+"probes"); err != nil {
			return err
		}
		return c.scanServer(ctx, conn, scan)
	}

	slots, err := c.scanShard(ctx, server, scan)
	if err == nil && len(slots) < clusterSlots {
		return errOneShard
	}
	return err
}

// scanCluster scans one master after the other.
//
// SCAN knows nothing about hash slots. It would silently miss the keys of a slot that has no master, or that moves to a
// master that was already scanned. So each slot must have stayed on one master during the whole scan of that master.
func (c *Client) scanCluster(ctx context.Context, cluster *redis.ClusterClient, scan KeyScan) error {
	var mu sync.Mutex // guards isScanned, and lets one scan run at a time
	isScanned := make([]bool, clusterSlots)

	err := cluster.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
		mu.Lock()
		defer mu.Unlock()

		slots, err := c.scanShard(ctx, master, scan)
		if err != nil {
			return fmt.Errorf("%s: %w", master.Options().Addr, err)
		}
		for _, slot := range slots {
			isScanned[slot] = true
		}
		return nil
	})
	if err != nil {
		return err
	}

	if slot := slices.Index(isScanned, false); slot >= 0 {
		return fmt.Errorf("hash slot %d of the Redis Cluster has no master, or has just moved to another one", slot)
	}
	return nil
}

// scanShard scans a master of a Redis Cluster, and returns the hash slots whose keys it has visited.
func (c *Client) scanShard(ctx context.Context, master *redis.Client, scan KeyScan) (slots []int, err error) {
	conn := c.dedicatedConn(master)
	defer conn.Close()

	before, err := ownSlots(ctx, conn)
	if err != nil {
		return nil, err
	}
	if err := c.scanServer(ctx, conn, scan); err != nil {
		return nil, err
	}
	after, err := ownSlots(ctx, conn)
	if err != nil {
		return nil, err
	}

	if !slices.Equal(before, after) {
		return nil, errResharding
	}
	return after, nil
}

// ownSlots returns the hash slots of a server. It returns errResharding if the keys of a slot are partly on another
// server. CLUSTER SLOTS would not reveal that.
func ownSlots(ctx context.Context, conn *redis.Conn) (slots []int, err error) {
	nodes, err := conn.ClusterNodes(ctx).Result()
	if err != nil {
		return nil, err
	}

	// A line is "ID ADDRESS FLAGS MASTER PING PONG EPOCH LINK SLOTS...". Slots are written as 7, as 0-5460, or in
	// brackets while they are migrating. See https://redis.io/docs/latest/commands/cluster-nodes/.
	const flagsField, firstSlotField = 2, 8
	for line := range strings.Lines(nodes) {
		fields := strings.Fields(line)
		if len(fields) <= firstSlotField || !strings.Contains(fields[flagsField], "myself") {
			continue
		}

		for _, field := range fields[firstSlotField:] {
			if strings.HasPrefix(field, "[") {
				return nil, errResharding
			}

			// A range that cannot be parsed is skipped, so its slots count as not scanned.
			firstText, lastText, _ := strings.Cut(field, "-")
			first, firstErr := strconv.Atoi(firstText)
			last, lastErr := strconv.Atoi(cmp.Or(lastText, firstText))
			if firstErr != nil || lastErr != nil || last >= clusterSlots {
				continue
			}
			for slot := first; slot <= last; slot++ {
				slots = append(slots, slot)
			}
		}
	}
	return slots, nil
}

// globSyntax matches the characters that have a meaning in a pattern for SCAN.
var globSyntax = regexp.MustCompile(`[*?\[\]\\]`)

// scanServer scans the server at the other end of a connection.
func (c *Client) scanServer(ctx context.Context, conn *redis.Conn, scan KeyScan) error {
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
