package integration

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Somebody who could write to Redis for a moment has replaced every value. Afterwards, the nodes use Redis again,
// nobody is locked out, and Redis keeps new revocations.
func TestManipulatedRedisRecovers(t *testing.T) {
	t.Parallel()
	text := func(value string) func(redis.Pipeliner, string) {
		return func(pipe redis.Pipeliner, key string) { pipe.Set(t.Context(), key, value, 0) }
	}

	writers := map[string]func(redis.Pipeliner, string){
		"a text":              text("x"),
		"a long text":         text(strings.Repeat("x", 9<<20)), // the client accepts replies of up to 8 MiB
		"not a number":        text("nan"),
		"infinity":            text("inf"),
		"a high number":       text("1.0e300"),
		"a low number":        text("-1.0e300"),
		"the highest integer": text(fmt.Sprint(math.MaxInt64)),
		"a list":              func(pipe redis.Pipeliner, key string) { pipe.RPush(t.Context(), key, "x") },
		"permits that never expire": func(pipe redis.Pipeliner, key string) {
			pipe.ZAdd(t.Context(), key, redis.Z{Score: math.Inf(1), Member: "x"})
		},
	}
	for name, write := range writers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			checkManipulatedRedis(t, write)
		})
	}
}

// checkManipulatedRedis lets write replace each key of a running node, and checks that the node recovers: a new
// revocation is durable, each key is rewritten or expires, and a limited route admits requests with Redis.
func checkManipulatedRedis(t *testing.T, write func(pipe redis.Pipeliner, key string)) {
	t.Helper()
	server := harness.StartRedis(t)
	config := nodeConfig(server.Addr, `
routes:
  - {path: /private, auth_required: true, respond: {status: 200}}
  - path: /limited
    upstream: ${UPSTREAM}
    rate_limit:
      - {key_by: global, rps: 20}
      - {key_by: ip, concurrency: 1}
`)
	config.Upstream = harness.StartUpstream(t).URL
	node := startNodeWithRedis(t, config)

	revokeStolenToken(t, node) // writes the revocations and the audit log
	var keys []string
	testutil.Eventually(t, "Redis has a value of each kind", func() bool {
		node.Get("/limited")
		keys = server.Client.Keys(t.Context(), "*").Val()
		return len(keys) >= 4 // such as the revocations, the audit log, the probe and a bucket
	})

	const untouched = "a key that no node uses" // keeps the manipulated value, for comparison
	_, err := server.Client.TxPipelined(t.Context(), func(pipe redis.Pipeliner) error {
		for _, key := range keys {
			pipe.Del(t.Context(), key)
			write(pipe, key)
		}
		write(pipe, untouched)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	revokeStolenToken(t, node) // must be durable again
	for _, key := range keys {
		testutil.Eventually(t, key+" has another value, or expires", func() bool {
			node.Get("/limited")
			expires := server.Client.TTL(t.Context(), key).Val() != -1 // -1: no expiry
			return expires || valueOf(t, server, key) != valueOf(t, server, untouched)
		})
	}

	harness.WaitForRedis(t, node)
	testutil.Eventually(t, "requests are admitted", func() bool { return node.Get("/limited").Status == 200 })
}

// valueOf returns a string, a list or a sorted set as text. The embedded Redis can DUMP only strings.
func valueOf(t *testing.T, server *harness.Redis, key string) string {
	c := server.Client
	ctx := t.Context()
	return fmt.Sprint(
		c.Type(ctx, key).Val(),
		c.Get(ctx, key).Val(),
		c.LRange(ctx, key, 0, -1).Val(),
		c.ZRange(ctx, key, 0, -1).Val(),
	)
}

// Redis can need longer than the default timeout to copy 100 MiB, so a node never even learns that the reply is too
// large. It must still load the revocations, or it refuses all JWTs. The cases are not parallel, to save memory.
func TestHugeForeignValueIsDeleted(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "the time that a huge reply takes")
	huge := strings.Repeat("x", 100<<20)

	// Each writer is given the key of a hash that nodes have stored.
	writers := map[string]func(c *redis.Client, hash string) redis.Cmder{
		"as the list of owners": func(c *redis.Client, _ string) redis.Cmder {
			return c.Set(t.Context(), "gateway:value:owner", huge, 0)
		},
		"as the digest of a hash": func(c *redis.Client, hash string) redis.Cmder {
			return c.HSet(t.Context(), hash, "", huge)
		},
		"as a field of a hash": func(c *redis.Client, hash string) redis.Cmder {
			return c.HSet(t.Context(), hash, "foreign", huge)
		},
		"as the name of a field": func(c *redis.Client, hash string) redis.Cmder {
			return c.HSet(t.Context(), hash, huge, "foreign")
		},
	}
	for name, write := range writers {
		t.Run(name, func(t *testing.T) {
			server := harness.StartRedis(t)
			config := nodeConfig(server.Addr, `routes: [{path: /private, auth_required: true, respond: {}}]`)
			first := startNodeWithRedis(t, config)
			revokeStolenToken(t, first)
			first.Stop()

			hash := server.Client.Keys(t.Context(), "gateway:map:revo*").Val()[0]
			if err := write(server.Client, hash).Err(); err != nil {
				t.Fatal(err)
			}

			config.RedisTimeout = 50
			node := startNode(t, config)

			// A revocation applies as soon as it is read, but valid JWTs also wait for the rest, and for the blocks.
			waitForStolenTokenStatus(t, 401, node)
			testutil.Eventually(t, "a valid JWT is accepted", func() bool {
				return node.Get("/private", "Authorization", "Bearer "+harness.Token(t, "ann")).Status == 200
			})
		})
	}
}

// Somebody has overwritten the count of a monthly quota in Redis. Garbage counts as no usage. A valid count can use the
// quota up many times over, but an operator can refund it.
func TestManipulatedQuotaCanBeRefunded(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	node := startNodeWithRedis(t, nodeConfig(server.Addr, `
routes:
  - path: /a
    respond: {status: 200}
    rate_limit: {name: monthly, key_by: global, quota: 5, per: month}
`))
	node.Get("/a").CheckStatus(t, "at first", 200) // creates the count

	var keys []string
	testutil.Eventually(t, "the count is in Redis", func() bool {
		keys = server.Client.Keys(t.Context(), "*monthly*:count").Val()
		return len(keys) == 1
	})
	countKey := keys[0]

	server.Client.Set(t.Context(), countKey, "1.0e300", 0)
	node.Get("/a").CheckStatus(t, "with garbage as the count", 200)

	server.Client.Set(t.Context(), countKey, "100000000000 0", 0) // taken (the maximum, MaxQuota) and refunded
	node.Get("/a").CheckStatus(t, "with the highest possible usage", 429)

	expectAdmin(t, node, "POST /limits/monthly", `{"return": 100000000000}`, 200)
	node.Get("/a").CheckStatus(t, "after the refund", 200)
}

// A shared value that somebody else has written reads as missing, and can be overwritten.
func TestManipulatedSharedValueCountsAsMissing(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	ctx := t.Context()
	values := redisclient.Values{Client: newRedisClient(t, redisAt(server.Addr))}

	const missing = ""
	expectValue := func(when, want string) {
		t.Helper()
		if got, err := values.Get(ctx, "a"); string(got) != want || err != nil {
			t.Errorf("%s: got %.9q and %v, want %q", when, got, err, want)
		}
	}
	put := func(value string) {
		t.Helper()
		if err := values.Put(ctx, "a", []byte(value)); err != nil {
			t.Error(err)
		}
	}

	expectValue("at first", missing)
	put("x")
	expectValue("after Put", "x")
	key := server.Client.Keys(ctx, "*:a").Val()[0] // the name in Redis has a prefix

	server.Client.Set(ctx, key, strings.Repeat("x", 9<<20), 0) // the client accepts replies of up to 8 MiB
	expectValue("with a value that is too long", missing)

	// Somebody replaces the string with a value of another type.
	server.Client.Del(ctx, key)
	server.Client.RPush(ctx, key, "x")
	expectValue("with a list", missing)

	put("x")
	expectValue("after the next Put", "x")
}

// A lock expires, whatever somebody else has done to its expiry. Otherwise no node could ever take it again.
func TestManipulatedLockStillExpires(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	ctx := t.Context()
	values := redisclient.Values{Client: newRedisClient(t, redisAt(server.Addr))}
	tryLock := func(owner string) bool { return testutil.Must(values.Lock(ctx, "b", owner, time.Hour)) }

	if !tryLock("first") {
		t.Fatal("cannot take a free lock")
	}
	key := server.Client.Keys(ctx, "*:b").Val()[0]

	// A failed attempt leaves a shorter expiry as it is.
	server.Client.Expire(ctx, key, time.Minute)
	if tryLock("second") {
		t.Error("the lock was taken twice")
	}
	if left := server.Client.TTL(ctx, key).Val(); left > time.Minute {
		t.Errorf("whoever waits for a lock has extended it to %s", left)
	}

	// A failed attempt restores an expiry that is missing: the hour of tryLock, less the time since then.
	server.Client.Persist(ctx, key)
	if tryLock("second") {
		t.Error("a lock without an expiry was taken twice")
	}
	if left := server.Client.TTL(ctx, key).Val(); left <= 0 || left > time.Hour {
		t.Errorf("the lock expires in %s, want an hour", left)
	}

	// The manipulated lock can still be released.
	if err := values.Unlock(ctx, "b", "first"); err != nil {
		t.Error(err)
	}
	if !tryLock("second") {
		t.Error("cannot take the lock after Unlock")
	}
}

// A node that was frozen must neither keep nor release the lock that another one has taken meanwhile.
func TestOnlyItsOwnerExtendsOrReleasesALock(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	ctx := t.Context()
	values := redisclient.Values{Client: newRedisClient(t, redisAt(server.Addr))}
	testutil.Must(values.Lock(ctx, "b", "owner", time.Minute))
	key := server.Client.Keys(ctx, "*:b").Val()[0]

	if err := values.Unlock(ctx, "b", "other"); err != nil {
		t.Fatal(err)
	}
	if testutil.Must(values.Lock(ctx, "b", "other", time.Hour)) {
		t.Error("somebody else has released and taken the lock")
	}

	if !testutil.Must(values.Lock(ctx, "b", "owner", time.Hour)) {
		t.Error("the owner cannot extend the lock")
	}
	if left := server.Client.TTL(ctx, key).Val(); left <= time.Minute {
		t.Errorf("the lock expires in %s, want an hour", left)
	}
}
