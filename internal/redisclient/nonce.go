package redisclient

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// nonceKey holds the current nonce, after the prefix of all keys.
	nonceKey = "probes:nonce"
	// nonceTTL is how long Redis keeps a nonce.
	nonceTTL = 5 * time.Second
	// maxNonceGap is the longest time between two reads after which a node cannot have missed a nonce.
	maxNonceGap = 3 * probeInterval
	// maxNonceRepeats is the number of probes after which a nonce must have expired, unless another program has written
	// its key.
	maxNonceRepeats = 15
)

// Nonces tell whether two nodes use the same Redis. Neither the address nor the server's ID can: one address can lead
// old and new connections to different servers, and a proxy may hide the ID. Package losses notices a split too,
// but only if there is a quota, and it cannot tell one that lasts from a restored backup.
//
// Redis holds a random value that expires every five seconds, and the first node that finds it missing sets another. A
// node remembers the last two. So nodes on one server always have one in common, and nodes on two servers have none
// after ten seconds, even if one server is a copy of the other. The zero value means that they are unknown.
type Nonces [2]string

// AreKnown reports whether the node has lately read two nonces.
func (n Nonces) AreKnown() bool { return n[0] != "" }

// Overlap reports whether two nodes whose nonces are known use the same Redis.
func (n Nonces) Overlap(other Nonces) bool {
	return slices.Contains(other[:], n[0]) || slices.Contains(other[:], n[1])
}

// nonceReader keeps the latest [Nonces] of this node. It is safe for concurrent use.
type nonceReader struct {
	repeats atomic.Int64 // how many probes in a row have found no new nonce

	mu     sync.Mutex // guards the fields below
	latest Nonces     // newest last
	readAt time.Time
}

// read reads the current nonce, and sets one if there is none. If it keeps failing, the nonces become unknown.
func (r *nonceReader) read(ctx context.Context, client *Client) error {
	key := client.Prefix + nonceKey

	if r.repeats.Add(1) > maxNonceRepeats {
		r.repeats.Store(0)
		if err := client.Del(ctx, key).Err(); err != nil {
			return err
		}
	}

	nonce, err := client.Get(ctx, key).Result()
	if errors.Is(err, redis.Nil) {
		if err := client.SetNX(ctx, key, rand.Text(), nonceTTL).Err(); err != nil {
			return err
		}
		nonce, err = client.Get(ctx, key).Result() // another node may have been quicker
	}
	if errors.Is(err, redis.Nil) {
		return nil // the nonce has just been deleted, and the next probe sets another
	}
	if err != nil {
		return err
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if time.Since(r.readAt) > maxNonceGap {
		r.latest = Nonces{}
	}
	r.readAt = time.Now()

	if nonce != r.latest[1] {
		r.latest = Nonces{r.latest[1], nonce}
		r.repeats.Store(0)
	}
	return nil
}

// get returns the nonces, or the zero value if they are out of date.
func (r *nonceReader) get() Nonces {
	r.mu.Lock()
	defer r.mu.Unlock()

	if time.Since(r.readAt) > maxNonceGap {
		return Nonces{}
	}
	return r.latest
}
