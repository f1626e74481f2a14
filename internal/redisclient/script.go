package redisclient

import (
	"context"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

// Script is a Lua script that returns a list of integers.
type Script struct{ Source, Digest string }

// NewScript computes the digest by which Redis knows the script.
func NewScript(source string) Script {
	sum := sha1.Sum([]byte(source))
	return Script{Source: source, Digest: hex.EncodeToString(sum[:])}
}

// Call is one run of a script. Unlike a plain command, it is never sent twice, which would take its tokens twice.
type Call struct{ *redis.IntSliceCmd }

// NewCall returns a call. command is "evalsha", the digest, the number of keys, the keys and the arguments.
func NewCall(ctx context.Context, command []any) Call {
	return Call{redis.NewIntSliceCmd(ctx, command...)}
}

// NoRetry is called by go-redis.
func (Call) NoRetry() bool { return true }

// HasReply reports whether Redis has returned a value.
func (c Call) HasReply() bool { return c.Val() != nil }

// Load loads a script on several connections at once. So no request has to wait for the script or for a
// handshake, which would take longer than the timeout if Redis is far away. It ignores errors, since
// [Client.Run] works without it.
func (c *Client) Load(ctx context.Context, script Script, conns int) {
	ctx, cancel := context.WithTimeout(ctx, c.SetupTimeout)
	defer cancel()
	var all sync.WaitGroup
	for range conns {
		all.Go(func() { c.ScriptLoad(ctx, script.Source) })
	}
	all.Wait()
}

// Run sends calls in one write, and sets their results. If Redis does not know the script, it has executed nothing, so
// these calls are sent again with the source.
func (c *Client) Run(ctx context.Context, script Script, calls []Call) {
	SendOnce(ctx, c, calls)
	var missed []Call
	for i := range calls {
		if redis.HasErrorPrefix(calls[i].Err(), "NOSCRIPT") {
			calls[i] = NewCall(ctx, append([]any{"eval", script.Source}, calls[i].Args()[2:]...))
			missed = append(missed, calls[i])
		}
	}
	if len(missed) > 0 {
		SendOnce(ctx, c, missed)
	}
}

// Once is a command that go-redis must not repeat after a broken connection, so its NoRetry returns true.
type Once interface {
	redis.Cmder
	HasReply() bool
}

// SendOnce sends commands in one write, and sets their results.
func SendOnce[C Once](ctx context.Context, c *Client, commands []C) {
	pipe := c.Pipeline()
	for _, cmd := range commands {
		_ = pipe.Process(ctx, cmd) // only queues
	}
	_, err := pipe.Exec(ctx)
	for _, cmd := range commands {
		// If a new connection fails, for example because of a wrong password, go-redis sets no error.
		if err != nil && cmd.Err() == nil && !cmd.HasReply() {
			cmd.SetErr(err)
		}
	}
}

// Listen passes the messages of a channel to receive until ctx ends, and subscribes again after any failure. Each
// subscription begins with an empty message, because others may have been missed. The name of the channel begins with
// the key prefix up to its first brace, because that is the part that a script can find in a key.
func (c *Client) Listen(ctx context.Context, channel string, log zerolog.Logger, receive func(message string)) {
	prefix, _, _ := strings.Cut(c.Prefix, "{")
	for warned := false; ctx.Err() == nil; deadline.Sleep(ctx, probeInterval) {
		err := c.subscribe(ctx, prefix+channel, receive)
		if isReply(err) && !warned {
			warned = true
			log.Warn().Err(err).Str("channel", prefix+channel).
				Msg("redis: cannot subscribe, so queued requests wait longer than necessary")
		}
	}
}

func (c *Client) subscribe(ctx context.Context, channel string, receive func(message string)) error {
	subscription := c.Subscribe(ctx, channel)
	defer subscription.Close()
	defer context.AfterFunc(ctx, func() { _ = subscription.Close() })()
	if _, err := subscription.ReceiveTimeout(ctx, c.SetupTimeout); err != nil {
		return err
	}
	receive("")
	// go-redis can reconnect by itself, but does not notice if the new SUBSCRIBE is refused. So each
	// failure ends this call.
	for pinged := false; ; {
		received, err := subscription.ReceiveTimeout(ctx, subscriptionPing)
		if IsTimeout(err) && !pinged {
			pinged, err = true, subscription.Ping(ctx)
		} else {
			pinged = false
		}
		if err != nil {
			return err
		}
		if message, ok := received.(*redis.Message); ok {
			receive(message.Payload)
		}
	}
}

// subscriptionPing is how long a subscription can be silent before it is tested.
const subscriptionPing = 3 * time.Second

// Errors of calls.
var (
	// ErrLate is the failure of a call whose request has waited for the whole timeout.
	ErrLate = fmt.Errorf("no reply within redis.timeout_ms: %w", context.DeadlineExceeded)
	// ErrNotSent is the failure of a call that was dropped, because too many were pending or nobody waited for it.
	ErrNotSent = errors.New("the call was not sent")
)

// IsTimeout reports whether a call has failed because Redis was too slow.
func IsTimeout(err error) bool {
	var netErr net.Error
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) ||
		errors.Is(err, redis.ErrPoolTimeout) || (errors.As(err, &netErr) && netErr.Timeout())
}

// WasNotExecuted reports whether Redis has certainly not executed a call that has failed.
func WasNotExecuted(err error) bool {
	var network *net.OpError
	return errors.Is(err, ErrNotSent) || errors.Is(err, redis.ErrPoolTimeout) || isReply(err) ||
		(errors.As(err, &network) && network.Op == "dial")
}

// isReply reports whether Redis itself has sent the error.
func isReply(err error) bool {
	var reply redis.Error
	return errors.As(err, &reply)
}
