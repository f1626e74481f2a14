package redisclient

import (
	"context"
	"errors"

	"github.com/redis/go-redis/v9"
)

// errNoSlots reaches a caller only if CLUSTER SLOTS fails although CLUSTER SHARDS has worked.
var errNoSlots = errors.New("the command CLUSTER SLOTS has failed, or the ACL does not allow it")

// preferSlots is a hook for each server of a Redis Cluster. It discards the reply to CLUSTER SHARDS, so that go-redis
// falls back to CLUSTER SLOTS.
//
// CLUSTER SHARDS also says which masters have failed. go-redis then refuses a whole pipeline if one of its keys is on
// such a master, so the usage of callers on the healthy masters would not be stored either. See
// TestFailedShardDoesNotFailOtherCalls.
type preferSlots struct{}

// ProcessHook implements [redis.Hook].
func (preferSlots) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		// Send the command anyway. If both fail, as with a wrong password, go-redis reports only this error.
		err := next(ctx, cmd)
		if _, isShards := cmd.(*redis.ClusterShardsCmd); isShards && err == nil {
			return errNoSlots
		}
		return err
	}
}

// DialHook implements [redis.Hook].
func (preferSlots) DialHook(next redis.DialHook) redis.DialHook { return next }

// ProcessPipelineHook implements [redis.Hook].
func (preferSlots) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}
