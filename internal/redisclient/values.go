package redisclient

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

// Values are named values in Redis that all nodes share. Parts of the gateway other than the limiter use them for data
// that must survive a restart of all nodes.
type Values struct{ Client *Client }

// valueTime is how long a value is kept after its last change.
const valueTime = 400 * 24 * time.Hour

// Get returns a value, or nil if there is none. It also returns nil if the key has the wrong Redis type or is too
// large. [Values.Put] cannot have written such data, and the caller should overwrite it.
func (v Values) Get(ctx context.Context, name string) ([]byte, error) {
	key := v.valueKey(name)

	var value []byte
	err := v.Client.readOrRepair(ctx, key, scanPage{}, func() (err error) {
		value, err = v.Client.Get(ctx, key).Bytes()
		return err
	})

	isForeign := redis.HasErrorPrefix(err, "WRONGTYPE") || errors.Is(err, errReplyTooLarge)
	if errors.Is(err, redis.Nil) || isForeign {
		return nil, nil
	}
	return value, err
}

// Put replaces a value.
func (v Values) Put(ctx context.Context, name string, value []byte) error {
	return v.Client.Set(ctx, v.valueKey(name), value, valueTime).Err()
}

// lockScript takes or extends a lock. If somebody else has it, the script caps its TTL. Nodes never set a longer one,
// but a key that something else has written might never expire, and would block the lock forever. Such a key can have
// any type, so GET may fail.
const lockScript = `
local owner = redis.pcall("get", KEYS[1])
if owner and owner ~= ARGV[1] then
	redis.call("expire", KEYS[1], ARGV[2], "LT")
	return 0
end
redis.call("set", KEYS[1], ARGV[1], "EX", ARGV[2])
return 1`

const unlockScript = `
if redis.pcall("get", KEYS[1]) == ARGV[1] then
	redis.call("del", KEYS[1])
end
return 0`

// Lock takes a lock that is free, or extends one that the owner already has, and reports whether the owner has it now.
// It does not wait. The lock is held until [Values.Unlock], or until it expires after d, which is in whole seconds.
func (v Values) Lock(ctx context.Context, name, owner string, d time.Duration) (bool, error) {
	return v.Client.Eval(ctx, lockScript, []string{v.lockKey(name)}, owner, int64(d/time.Second)).Bool()
}

// Unlock releases a lock if the owner has it.
func (v Values) Unlock(ctx context.Context, name, owner string) error {
	return v.Client.Eval(ctx, unlockScript, []string{v.lockKey(name)}, owner).Err()
}

func (v Values) valueKey(name string) string { return v.Client.Prefix + "value:" + name }
func (v Values) lockKey(name string) string  { return v.Client.Prefix + "lock:" + name }
