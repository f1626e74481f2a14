package lockout

import (
	"context"
	"time"

	"github.com/go-redis/redis_rate/v10"
	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

// unlimitedBurst is a burst in milliseconds that no debt reaches: 30 years.
const unlimitedBurst = 1e12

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

	c := &counter{
		rate:    redis_rate.NewLimiter(batched),
		health:  o.Health,
		metrics: o.Metrics,
	}
	return c, batched.batcher
}

// add counts failures, starts a lockout if they fill the bucket, and returns the debt. If failures is 0, it only reads
// the debt.
func (c *counter) add(name string, b Bucket, failures int) (time.Duration, error) {
	// The burst allows the highest debt, so that failures beyond the limit count too.
	limit := redis_rate.Limit{
		Rate:   b.Limit.Rate,
		Period: b.Limit.Period,
		Burst:  int(b.maxDebt()/b.interval()) + 1,
	}
	debt, err := c.take(name, limit, failures)

	startsLockout := failures > 0 && b.Block > 0 && debt > b.tolerance()
	if startsLockout && debt < b.lockoutDebt() {
		// Raise the debt to lockoutDebt, by taking all that is left of a bucket of exactly that size.
		size := int(b.lockoutDebt().Milliseconds())
		return c.take(name, millisecondLimit(size), size)
	}

	return debt, err
}

// lower subtracts an amount from the debt, by taking a negative number of tokens.
func (c *counter) lower(name string, amount time.Duration) error {
	debt, err := c.take(name, millisecondLimit(unlimitedBurst), -int(amount.Milliseconds())-1)
	if err != nil || debt > 0 {
		return err
	}

	// The script of redis_rate stores only debts above 0, so the key still has the old debt.
	return c.rate.Reset(context.Background(), name)
}

// millisecondLimit returns a limit whose tokens are milliseconds of debt.
func millisecondLimit(burst int) redis_rate.Limit {
	return redis_rate.Limit{Rate: 1000, Period: time.Second, Burst: burst}
}

// take takes at most n tokens, and returns the debt.
func (c *counter) take(name string, limit redis_rate.Limit, n int) (time.Duration, error) {
	result, err := c.rate.AllowAtMost(context.Background(), name, limit, n)

	// The result is reported here rather than in [client.send], which also sees an unknown script as an error.
	c.metrics.CountCall(err)
	c.health.Report(err)
	if err != nil {
		return 0, err
	}

	// Round down. redis_rate calculates with floating-point seconds, and a debt that is a nanosecond too high would
	// lock a caller out one failure too early.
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

	done chan struct{} // closed when the command has its reply or error
}

// NoRetry tells go-redis not to repeat the command.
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
	command := redis.NewCmd(ctx, "del", c.redis.Prefix+keys[0])
	return redis.NewIntResult(c.send(command).Int64())
}

// script completes an EVAL or EVALSHA command with one key and the arguments, and sends it.
func (c *client) script(ctx context.Context, command []any, key string, args []any) *redis.Cmd {
	const numKeys = 1

	command = append(command, numKeys, c.redis.Prefix+key)
	command = append(command, args...)
	return c.send(redis.NewCmd(ctx, command...))
}

// send sends the command with the next batch, and returns it with its reply or error. It waits no longer than the
// configured timeout, but a late call keeps running.
func (c *client) send(command *redis.Cmd) *redis.Cmd {
	pending := &call{Cmd: command, done: make(chan struct{})}
	isAccepted := c.batcher.Add(pending)
	if !isAccepted {
		return redis.NewCmdResult(nil, redisclient.ErrNotSent)
	}

	// Await needs a stopped timer.
	timer := time.NewTimer(time.Hour)
	timer.Stop()

	if err := c.health.Await(context.Background(), pending.done, timer); err != nil {
		return redis.NewCmdResult(nil, err)
	}
	return command
}

// sendBatch sends calls as one pipeline, and wakes up their senders.
func (c *client) sendBatch(calls []*call) {
	// This timeout is longer than a check's, because a new connection needs several round trips, and a failed login
	// must count even if its call is late.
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
