package redisclient

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

// Values are what all nodes share in Redis besides limits. Other parts of the gateway keep there what must survive a
// restart of all nodes.
type Values struct{ Client *Client }

// valueTime is how long a value is kept after its last change.
const valueTime = 400 * 24 * time.Hour

// Get returns a value, or nil if there is none. That includes what [Values.Put] cannot have written, so
// that it is replaced.
func (v Values) Get(ctx context.Context, name string) ([]byte, error) {
	value, err := v.Client.Get(ctx, v.valueKey(name)).Bytes()
	if errors.Is(err, redis.Nil) || redis.HasErrorPrefix(err, "WRONGTYPE") || errors.Is(err, errReplyTooLarge) {
		return nil, nil
	}
	return value, err
}

// Put replaces a value.
func (v Values) Put(ctx context.Context, name string, value []byte) error {
	return v.Client.Set(ctx, v.valueKey(name), value, valueTime).Err()
}

// Lock returns true for one caller until Unlock, or until the time has passed.
func (v Values) Lock(ctx context.Context, name string, d time.Duration) (bool, error) {
	err := v.Client.SetArgs(ctx, v.lockKey(name), "", redis.SetArgs{Mode: "NX", TTL: d}).Err()
	if errors.Is(err, redis.Nil) {
		// No node sets a lock that lasts longer. A longer one comes from somebody else, and would never end.
		return false, v.Client.ExpireLT(ctx, v.lockKey(name), d).Err()
	}
	return err == nil, err
}

// Unlock ends a lock.
func (v Values) Unlock(ctx context.Context, name string) error {
	return v.Client.Del(ctx, v.lockKey(name)).Err()
}

func (v Values) valueKey(name string) string { return v.Client.Prefix + "value:" + name }
func (v Values) lockKey(name string) string  { return v.Client.Prefix + "lock:" + name }
