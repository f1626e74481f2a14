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

// Lock tries to take a lock without waiting, and reports whether it has succeeded. The lock is held until
// [Values.Unlock], or until it expires after d.
func (v Values) Lock(ctx context.Context, name string, d time.Duration) (bool, error) {
	err := v.Client.SetArgs(ctx, v.lockKey(name), "", redis.SetArgs{Mode: "NX", TTL: d}).Err()
	if errors.Is(err, redis.Nil) {
		// The lock is taken. Cap its TTL at d. Nodes never set a longer one, but a key that something else has written
		// might never expire, and would block the lock forever.
		return false, v.Client.ExpireLT(ctx, v.lockKey(name), d).Err()
	}
	return err == nil, err
}

// Extend makes a lock expire after d from now. Locks have no owner, so a late call extends the next holder's.
func (v Values) Extend(ctx context.Context, name string, d time.Duration) error {
	return v.Client.Expire(ctx, v.lockKey(name), d).Err()
}

// Unlock releases a lock.
func (v Values) Unlock(ctx context.Context, name string) error {
	return v.Client.Del(ctx, v.lockKey(name)).Err()
}

func (v Values) valueKey(name string) string { return v.Client.Prefix + "value:" + name }
func (v Values) lockKey(name string) string  { return v.Client.Prefix + "lock:" + name }
