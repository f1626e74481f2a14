package lockout

import (
	"context"
	"time"

	"github.com/go-redis/redis_rate/v10"
	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// noBurst is a burst in milliseconds that no debt reaches: 30 years.
const noBurst = 1e12

// counter keeps debts in Redis with redis_rate.
//
// The methods take no context: by disconnecting, a client could otherwise keep its failure from being counted.
type counter struct {
	rate    *redis_rate.Limiter
	health  *redisclient.Health
	metrics Metrics
}

// newCounter returns a counter, and the batcher that must run while it is used.
func newCounter(o Options) (*counter, *redisclient.Batcher[*call]) {
	batched := &client{Scripter: o.Redis, redis: o.Redis, health: o.Health}
	batched.batcher = redisclient.NewBatcher(batched.sendBatch)
	return &counter{redis_rate.NewLimiter(batched), o.Health, o.Metrics}, batched.batcher
}

// add counts failures, starts a lockout if they fill the bucket, and returns the debt. With 0, it only reads. The burst
// allows the highest debt, so that failures beyond the limit count too.
func (c *counter) add(name string, b Bucket, failures int) (time.Duration, error) {
	limit := redis_rate.Limit{Rate: b.Limit.Rate, Period: b.Limit.Period, Burst: int(b.maxDebt()/b.interval()) + 1}
	debt, err := c.take(name, limit, failures)
	if failures > 0 && b.Block > 0 && debt > b.tolerance() && debt < b.lockoutDebt() {
		ms := int(b.lockoutDebt().Milliseconds())
		return c.take(name, milliseconds(ms), ms) // all that is left of a bucket of this size
	}
	return debt, err
}

// lower subtracts from the debt.
func (c *counter) lower(name string, by time.Duration) error {
	debt, err := c.take(name, milliseconds(noBurst), -int(by.Milliseconds())-1)
	if err != nil || debt > 0 {
		return err
	}

	return c.rate.Reset(context.Background(), name) // the script stores only debts above 0
}

// milliseconds returns a limit whose tokens are milliseconds of debt.
func milliseconds(burst int) redis_rate.Limit {
	return redis_rate.Limit{Rate: 1000, Period: time.Second, Burst: burst}
}

// take takes at most n tokens, and returns the debt. It rounds down: redis_rate calculates with floating-point seconds,
// and an error of a nanosecond upwards would lock a caller out one failure too early.
func (c *counter) take(name string, limit redis_rate.Limit, n int) (time.Duration, error) {
	result, err := c.rate.AllowAtMost(context.Background(), name, limit, n)
	c.metrics.CountCall(err)
	c.health.Report(err) // not in send, where an unknown script is an error too
	if err != nil {
		return 0, err
	}
	return max(result.ResetAfter-time.Microsecond, 0), nil
}

// client is the Redis that redis_rate sees. It puts key_prefix in front of the keys, never repeats a call,
// and sends concurrent calls as one pipeline. With a connection for each call, a few logins would use up
// the pool of a distant Redis.
type client struct {
	redis.Scripter // for the methods that redis_rate requires, but never calls

	redis   *redisclient.Client
	batcher *redisclient.Batcher[*call]
	health  *redisclient.Health
}

// call is a command that go-redis must not repeat after a broken connection, because a failure would count twice.
type call struct {
	*redis.Cmd

	done chan struct{}
}

// NoRetry is called by go-redis.
func (*call) NoRetry() bool { return true }

// HasReply reports whether Redis has returned a value.
func (c *call) HasReply() bool { return c.Val() != nil }

// EvalSha runs a script. If Redis does not know it, redis_rate calls Eval.
func (c *client) EvalSha(ctx context.Context, digest string, keys []string, args ...any) *redis.Cmd {
	return c.script(ctx, []any{"evalsha", digest}, keys[0], args)
}

// Eval sends a script and runs it.
func (c *client) Eval(ctx context.Context, script string, keys []string, args ...any) *redis.Cmd {
	return c.script(ctx, []any{"eval", script}, keys[0], args)
}

// Del deletes the one key that redis_rate passes.
func (c *client) Del(ctx context.Context, keys ...string) *redis.IntCmd {
	return redis.NewIntResult(c.send(redis.NewCmd(ctx, "del", c.redis.Prefix+keys[0])).Int64())
}

func (c *client) script(ctx context.Context, command []any, key string, args []any) *redis.Cmd {
	return c.send(redis.NewCmd(ctx, append(append(command, 1, c.redis.Prefix+key), args...)...))
}

// send returns the command with its reply or error. It waits for at most the timeout of Redis, but a late
// call keeps running.
func (c *client) send(command *redis.Cmd) *redis.Cmd {
	pending := &call{Cmd: command, done: make(chan struct{})}
	if !c.batcher.Add(pending) {
		return redis.NewCmdResult(nil, redisclient.ErrNotSent)
	}
	timer := time.NewTimer(time.Hour)
	timer.Stop()
	if err := c.health.Await(context.Background(), pending.done, timer); err != nil {
		return redis.NewCmdResult(nil, err)
	}
	return command
}

func (c *client) sendBatch(calls []*call) {
	// Not the shorter timeout of a check: a new connection needs several round trips, and a late failure
	// must still count.
	ctx, cancel := context.WithTimeout(context.Background(), c.redis.SetupTimeout)
	defer cancel()
	redisclient.SendOnce(ctx, c.redis, calls)
	for _, call := range calls {
		if call.Err() == nil {
			c.health.Replied()
		}
		close(call.done)
	}
}
