package node

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

const (
	// presenceInterval is how often a node without cluster.secret_key tells Redis that it is running.
	presenceInterval = time.Minute
	// presenceRetry replaces presenceInterval after a failure.
	presenceRetry = time.Second
	// presenceTime is how long such a node counts after it has stopped, because it may only be restarting.
	presenceTime = 10 * time.Minute
)

var errUnseenNodes = errors.New("other nodes have used this Redis in the last ten minutes, and changes cannot " +
	"reach them without cluster.secret_key; give all nodes the same key")

// unseenNodes finds out whether a node that has Redis, but no cluster.secret_key, is the only one. Without a key,
// nothing is shared through Redis or gossip, so a change is only complete on a single node.
type unseenNodes struct {
	presence redisclient.Times // when each node was last running
	self     string            // stays the same across restarts
	now      func() time.Time

	wasAlone atomic.Bool // by the last reply of Redis
}

// run announces the node until ctx is canceled.
func (u *unseenNodes) run(ctx context.Context) {
	for {
		interval := presenceInterval
		if _, err := u.announce(ctx); err != nil {
			interval = presenceRetry
		}
		if !deadline.Sleep(ctx, interval) {
			return
		}
	}
}

// announce tells Redis that this node is running, and reports whether it is the only one.
func (u *unseenNodes) announce(ctx context.Context) (isAlone bool, err error) {
	if err := u.presence.Record(ctx, map[string]int64{u.self: u.now().Unix()}); err != nil {
		return false, err
	}
	nodes, err := u.presence.Latest(ctx, 2)
	if err != nil {
		return false, err
	}

	isAlone = len(nodes) <= 1
	u.wasAlone.Store(isAlone)
	return isAlone, nil
}

// check returns an error unless this node is the only one. While Redis is down, it goes by the last reply.
func (u *unseenNodes) check(ctx context.Context) error {
	isAlone, err := u.announce(ctx)
	switch {
	case err != nil && !u.wasAlone.Load():
		return fmt.Errorf("without cluster.secret_key, only Redis can tell whether there are other nodes: %w", err)
	case err == nil && !isAlone:
		return errUnseenNodes
	default:
		return nil
	}
}
