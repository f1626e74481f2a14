package redisclient

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync"

	"github.com/redis/go-redis/v9"
)

// info returns a server's reply to INFO. Some providers forbid that command; the result then has no items.
func (c *Client) info(ctx context.Context, server *redis.Client) (*redis.InfoCmd, error) {
	info := server.WithTimeout(max(c.Timeout, minPageTimeout)).InfoMap(ctx)
	if err := info.Err(); err != nil && !IsReply(err) {
		return nil, err
	}
	return info, nil
}

// Evictions returns how many keys each master has evicted since it started, by an ID of its process. A master that does
// not tell has the count 0.
func (c *Client) Evictions(ctx context.Context) (map[string]int64, error) {
	var mu sync.Mutex // guards counts
	counts := map[string]int64{}

	read := func(ctx context.Context, master *redis.Client) error {
		info, err := c.info(ctx, master)
		if err != nil {
			return err
		}

		mu.Lock()
		defer mu.Unlock()

		id := cmp.Or(info.Item("Server", "run_id"), master.Options().Addr)
		counts[id], _ = strconv.ParseInt(info.Item("Stats", "evicted_keys"), 10, 64)
		return nil
	}

	switch client := c.UniversalClient.(type) {
	case *redis.ClusterClient:
		return counts, client.ForEachMaster(ctx, read)
	case *redis.Client:
		return counts, read(ctx, client)
	default:
		panic(fmt.Sprintf("BUG: unknown type of client: %T", client))
	}
}
