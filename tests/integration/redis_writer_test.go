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
		return func(p redis.Pipeliner, key string) { p.Set(t.Context(), key, value, 0) }
	}

	for name, write := range map[string]func(redis.Pipeliner, string){
		"a text":              text("x"),
		"a long text":         text(strings.Repeat("x", 9<<20)),
		"not a number":        text("nan"),
		"infinity":            text("inf"),
		"a high number":       text("1.0e300"),
		"a low number":        text("-1.0e300"),
		"the highest integer": text(fmt.Sprint(math.MaxInt64)),
		"a list":              func(p redis.Pipeliner, key string) { p.RPush(t.Context(), key, "x") },
		"permits that never expire": func(p redis.Pipeliner, key string) {
			p.ZAdd(t.Context(), key, redis.Z{Score: math.Inf(1), Member: "x"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			checkManipulatedRedis(t, write)
		})
	}
}

func checkManipulatedRedis(t *testing.T, write func(p redis.Pipeliner, key string)) {
	t.Helper()
	server := harness.StartRedis(t)
	config := revocationConfig(t, server)
	config.Routes = append(config.Routes, fmt.Sprintf(
		`path: "/limited", upstream: %q, rate_limit: [{key_by: global, rps: 20}, {key_by: ip, concurrency: 1}]`,
		harness.StartUpstream(t).URL))
	n := startNode(t, config, config.YAML())
	harness.WaitForRedis(t, n)

	decide(t, n, "POST")
	var keys []string
	testutil.Eventually(t, "Redis has a value of each kind", func() bool {
		n.Get("/limited")
		keys = server.Client.Keys(t.Context(), "*").Val()
		return len(keys) >= 4
	})

	const untouched = "a key that no node uses"
	_, err := server.Client.TxPipelined(t.Context(), func(p redis.Pipeliner) error {
		for _, key := range keys {
			p.Del(t.Context(), key)
			write(p, key)
		}
		write(p, untouched)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	decide(t, n, "POST")
	for _, key := range keys {
		testutil.Eventually(t, key+" has another value, or expires", func() bool {
			n.Get("/limited")
			expires := server.Client.TTL(t.Context(), key).Val() != -1
			return expires || valueOf(t, server, key) != valueOf(t, server, untouched)
		})
	}

	harness.WaitForRedis(t, n)
	testutil.Eventually(t, "requests are admitted", func() bool { return n.Get("/limited").Status == 200 })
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

// Somebody has used up a monthly quota many times over. An operator can refund it.
func TestManipulatedQuotaCanBeRefunded(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	config := revocationConfig(t, server)
	config.Routes = []string{
		`path: "/a", respond: {status: 200}, rate_limit: [{name: "monthly", key_by: global, quota: 5, per: month}]`,
	}
	n := startNode(t, config, config.YAML())
	harness.WaitForRedis(t, n)

	if got := n.Get("/a").Status; got != 200 {
		t.Fatalf("got status %d, want 200", got)
	}

	var key string
	testutil.Eventually(t, "the quota is in Redis", func() bool {
		keys := server.Client.Keys(t.Context(), "*monthly*").Val()
		if len(keys) > 0 {
			key = keys[0]
		}
		return len(keys) > 0
	})

	server.Client.Set(t.Context(), key, "1.0e300", 0)
	testutil.Eventually(t, "the quota is used up", func() bool { return n.Get("/a").Status == 429 })

	if resp := n.AdminRequest("POST", "/limits/monthly", `{"return": 100000000000}`); resp.Status != 200 {
		t.Fatalf("cannot refund tokens: %d %s", resp.Status, resp.Body)
	}
	if got := n.Get("/a").Status; got != 200 {
		t.Errorf("after the refund: got status %d, want 200", got)
	}
}

// Shared values in Redis can be overwritten, and locks expire, whatever somebody else has written.
func TestSharedValuesAfterManipulation(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	ctx := t.Context()
	values := redisclient.Values{Client: newRedisClient(t, redisAt(server.Addr))}

	get := func(what, want string) {
		t.Helper()
		if got, err := values.Get(ctx, "a"); string(got) != want || err != nil {
			t.Errorf("%s: got %.9q and %v, want %q", what, got, err, want)
		}
	}
	put := func() {
		t.Helper()
		if err := values.Put(ctx, "a", []byte("x")); err != nil {
			t.Error(err)
		}
	}

	get("no value", "")
	put()
	get("after Put", "x")

	key := server.Client.Keys(ctx, "*:a").Val()[0]
	server.Client.Set(ctx, key, strings.Repeat("x", 9<<20), 0)
	get("a value that is too long", "")

	server.Client.Del(ctx, key)
	server.Client.RPush(ctx, key, "x")
	get("a list", "")
	put()
	get("after the next Put", "x")

	lock := func(what string, want bool) {
		t.Helper()
		if got, err := values.Lock(ctx, "b", time.Hour); got != want || err != nil {
			t.Errorf("%s: got %t and %v, want %t", what, got, err, want)
		}
	}
	lock("the first one", true)

	key = server.Client.Keys(ctx, "*:b").Val()[0]
	server.Client.Expire(ctx, key, time.Minute)
	lock("the second one", false)
	if left := server.Client.TTL(ctx, key).Val(); left > time.Minute {
		t.Errorf("whoever waits for a lock has extended it to %s", left)
	}

	server.Client.Persist(ctx, key)
	lock("a lock without an expiry", false)
	if left := server.Client.TTL(ctx, key).Val(); left <= 0 || left > time.Hour {
		t.Errorf("the lock expires in %s, want an hour", left)
	}

	if err := values.Unlock(ctx, "b"); err != nil {
		t.Error(err)
	}
	lock("after Unlock", true)
}
