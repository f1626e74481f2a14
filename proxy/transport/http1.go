package transport

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/lazyctx"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// http1 sends each request on a connection of its own, and keeps idle connections for later requests.
type http1 struct {
	options Options
	conns   atomic.Pointer[fasthttp.HostClient] // only its connection pool is used

	keptPorts atomic.Int32 // see reservePort
}

// NewHTTP1 returns a transport for HTTP/1.1.
func NewHTTP1(o Options) Transport {
	t := &http1{options: o}
	t.conns.Store(t.newPool(o.MaxIdle))
	return t
}

func (t *http1) newPool(maxIdle time.Duration) *fasthttp.HostClient {
	return &fasthttp.HostClient{
		Addr:                t.options.Addr,
		DialTimeout:         t.dial,
		MaxConns:            math.MaxInt32, // the caller limits the connections
		MaxIdleConnDuration: maxIdle,
		ConnPoolStrategy:    fasthttp.LIFO,
	}
}

func (t *http1) dial(_ string, timeout time.Duration) (net.Conn, error) {
	nc, socket, err := t.options.Dial(timeout)
	if err != nil {
		return nil, err
	}

	c := newConn(nc, socket, newLifetime(socket, t.options.Rand()))
	c.mayKeepPort = sync.OnceValue(t.reservePort)
	return c, nil
}

func (t *http1) IdleConns() int { return t.conns.Load().IdleConnsCount() }

// SetMaxIdle replaces the pool, because the settings of a HostClient must not change while it is in use.
func (t *http1) SetMaxIdle(maxIdle time.Duration) {
	t.conns.Swap(t.newPool(maxIdle)).CloseIdleConnections()
}

func (t *http1) Close() { t.conns.Load().CloseIdleConnections() }

// RoundTrip implements [Transport].
func (t *http1) RoundTrip(ctx context.Context, req Request, resp *fasthttp.Response) Result {
	result := t.roundTripIn(ctx, t.conns.Load(), &req, resp)

	if req.MayRepeat && errors.Is(result.Err, errUnreadBody) {
		// Any pooled connection could have the same fault, so use an empty pool.
		result = t.roundTripIn(ctx, t.newPool(0), &req, resp)
		result.wasRepeated = true
	}
	return result
}

// needsConnectionClose reports whether the upstream must be told that a request is the last one on its connection.
func needsConnectionClose(req *Request, isSingleUse bool) bool {
	if req.Upgrade {
		return false // a WebSocket needs Connection: Upgrade, and has no body
	}
	return isSingleUse || req.mayPassForRequest()
}

// roundTripIn makes a round trip on a connection from conns. If a pooled connection is too old, or turns out to be
// unusable before anything was written to it, roundTripIn takes another one.
func (t *http1) roundTripIn(
	ctx context.Context, conns *fasthttp.HostClient, req *Request, resp *fasthttp.Response,
) Result {
	isSingleUse := conns.MaxIdleConnDuration == 0
	if needsConnectionClose(req, isSingleUse) {
		req.Header.SetConnectionClose()
		defer req.Header.ResetConnectionClose() // a retry may go to another upstream
	}

	for {
		remaining := time.Until(req.Deadline)
		if remaining <= 0 {
			return Result{Outcome: TimedOut, Err: fasthttp.ErrTimeout, wroteNothing: true}
		}

		connectTimeout := min(cmp.Or(req.ConnectTimeout, remaining), remaining)
		pooled, err := conns.AcquireConn(connectTimeout, isSingleUse)
		if errors.Is(err, fasthttp.ErrTimeout) { // from the connection pool; Dial errors have other types
			return Result{Outcome: NoFreeConn, Err: err}
		}
		if err != nil {
			return dialFailure(err, req.Deadline)
		}

		// Check ctx before writing. The AfterFunc below also closes the connection if ctx is done, but it does so in
		// another goroutine, and the request could be written first.
		if err := ctx.Err(); err != nil {
			conns.CloseConn(pooled)
			return Result{Outcome: Aborted, Err: err, wroteNothing: true}
		}

		c := pooled.Conn().(*conn)
		if c.lifetime.isOver() {
			if !c.mayBeSending {
				c.lifetime.prepareClose()
			}
			conns.CloseConn(pooled)
			continue
		}

		var connectTime time.Duration
		if !c.usedBefore {
			connectTime = remaining - time.Until(req.Deadline)
			c.isSingleUse = isSingleUse
			c.release = func(reuse bool) {
				if reuse && !isSingleUse {
					conns.ReleaseConn(pooled)
				} else {
					conns.CloseConn(pooled)
				}
			}
		}
		c.isUpgrade = req.Upgrade
		c.onCancel = lazyctx.AfterFunc(ctx, c.abort)

		result := t.sendAndReceive(c, req, resp)
		result.ConnectTime = connectTime
		result.wroteNothing = !c.wrote
		c.usedBefore = true

		// Other failures, such as a timeout, close the connection anyway.
		if result.Status >= fasthttp.StatusInternalServerError {
			c.lifetime.recordFailure(req.IsRetry)
		}

		// A body or a tunnel keeps the connection until it is closed.
		if result.Body == nil && result.Tunnel == nil {
			c.finish(result.Outcome == Answered)
		}

		wasNotIdle := errors.Is(result.Err, errNotIdle)
		wasUnusable := wasNotIdle || result.StaleConn
		if !wasUnusable || ctx.Err() != nil {
			return result
		}

		// This connection was stale, so close the other idle ones too. The pool is last in, first out, which means that
		// they have been idle even longer.
		conns.CloseIdleConnections()

		if !wasNotIdle {
			return result // the upstream may have received the request, so the caller decides whether to resend it
		}
	}
}

// sendAndReceive writes the request to c and reads the response.
func (t *http1) sendAndReceive(c *conn, req *Request, resp *fasthttp.Response) Result {
	rewrite.ResetResponse(resp)
	resp.SkipBody = req.Header.IsHead()
	c.wrote = false

	c.previousBody, c.body = c.body, c.previousBody // the swap lets remember reuse a buffer
	c.body.remember(req)

	isUpload := req.IsBodyStream() // fasthttp forgets the stream once it has written it
	mayBlock := isUpload || req.hasLargeBuffer()
	isUsable := c.prepare(req.Deadline, mayBlock)

	// Even if writing fails, there may be a response. An upstream can reject a body and close the connection before it
	// has read everything.
	var writeErr error
	mayHaveResponse := false
	switch {
	case !isUsable:
		writeErr = errNotIdle
	case mayBlock:
		c.acquireReader()
		mayHaveResponse, writeErr = t.upload(c, *req)
	default:
		writeErr = c.writeAndWait(req.Request)
		mayHaveResponse = writeErr != nil && c.wrote && !isTimeout(writeErr)
		c.acquireReader() // only after the wait, so that requests that wait for a slow upstream hold no buffer
	}

	if bodyErr, ok := errors.AsType[*BodyError](writeErr); ok {
		return Result{Outcome: ClientBodyFailed, Err: bodyErr}
	}
	if errors.Is(writeErr, errFullDuplex) {
		// The client has chosen the size of the body.
		return Result{Outcome: TimedOut, Inconclusive: true, Err: writeErr}
	}
	if writeErr != nil && !mayHaveResponse {
		return connFailure(c, isUpload, writeErr)
	}

	// After a write error, the upstream lacks a part of the request, so the connection cannot carry another one.
	c.staysOpen = writeErr == nil

	// Wait for the first byte, to tell a broken connection from a malformed response.
	if _, readErr := c.reader.Peek(1); readErr != nil {
		return connFailure(c, isUpload, cmp.Or(writeErr, readErr))
	}

	result := t.receive(c, req, resp)
	c.mayBeSending = mayBlock && result.Status < fasthttp.StatusInternalServerError
	return result
}

// upload sends a request with a streamed or large body. At the same time it watches for the response, because an
// upstream can reject a request before it has received all of it. If err is not nil, mayHaveResponse tells the caller
// whether it should still try to read such an early response.
//
// A streamed body is subject to the idle timeout instead of the deadline. The deadline is therefore extended by the
// time that the stream has taken.
func (t *http1) upload(c *conn, req Request) (mayHaveResponse bool, err error) {
	began := time.Now()
	isStream := req.IsBodyStream()

	if err := c.SetReadDeadline(time.Time{}); err != nil {
		return false, err
	}
	if isStream {
		c.writeTimeout = req.IdleTimeout
	}
	c.responded.Store(false)

	// Watch for the response in the background. If the upstream rejects the request or the connection breaks before the
	// body is sent, interrupt the upload.
	var isSent, isAccepted atomic.Bool
	var isBufferFull bool // valid after watchErr has a value
	watchErr := make(chan error, 1)
	go func() {
		var status int
		err := panics.Catch(t.options.log, req.ID, func() (err error) {
			status, err = awaitStatus(c.reader, req.Interim)
			return err
		})

		// A 2xx response does not interrupt the upload, because the upstream may still be reading the body. But once
		// the response fills our buffer, it may be waiting for us instead. A write then gets only the request's time
		// limit.
		isSuccess := err == nil && status/100 == 2
		isAccepted.Store(isSuccess)
		if isSuccess && !isSent.Load() {
			_, peekErr := c.reader.Peek(c.reader.Size())
			isBufferFull = peekErr == nil
		}
		if isBufferFull {
			c.shortenWriteTimeout(req.Deadline.Sub(began))
		}

		if !isSuccess && !isSent.Load() && !isTimeout(err) {
			c.responded.Store(true)
			_ = c.SetWriteDeadline(longAgo)
			if isStream {
				req.StopBody()
			}
		}
		watchErr <- err
	}()

	err = c.writeUpload(&req)
	isSent.Store(true)

	deadline := req.Deadline
	if isStream {
		deadline = deadline.Add(time.Since(began))
	}

	// Let the goroutine above wait for the response until the deadline. If the write has failed in a way that rules out
	// a response, or if the response has begun, stop the goroutine at once with an expired deadline.
	_, hasClientFailed := errors.AsType[*BodyError](err)
	expectsNoResponse := hasClientFailed || isTimeout(err) || (err != nil && !c.wrote)
	watchUntil := deadline
	if expectsNoResponse || isAccepted.Load() {
		watchUntil = longAgo
	}
	_ = c.SetReadDeadline(watchUntil)
	readErr := <-watchErr
	c.writeTimeout = 0

	if isBufferFull && isTimeout(err) && !hasClientFailed {
		return false, errFullDuplex
	}

	// If the goroutine has interrupted the write, err is only a side effect. Report the cause instead: the goroutine's
	// read error, or else the early response.
	if err != nil && c.responded.Load() {
		err = cmp.Or(readErr, errEarlyResponse)
	}

	// Restore the deadline even after an error, because the rest of the response still has to be read.
	_ = c.SetDeadline(deadline) // if the connection is closed, Read fails too, unless the response is buffered
	if err == nil {
		return true, nil
	}
	return c.wrote && !isTimeout(err), err
}

// awaitStatus waits for the final response and returns its status, or 0 if that is malformed. It only peeks at the
// final response, so the caller can still read all of it. Any 1xx responses before it are consumed and passed to the
// InterimSender.
func awaitStatus(r *bufio.Reader, to InterimSender) (status int, err error) {
	for range maxInterim {
		start, err := r.Peek(len("HTTP/1.1 200"))
		if err != nil {
			return 0, err
		}

		status, _ = strconv.Atoi(string(start[len("HTTP/1.1 "):]))
		isFinal := status/100 != 1 || status == fasthttp.StatusSwitchingProtocols
		if isFinal {
			return status, nil
		}

		var interim fasthttp.ResponseHeader
		if err := interim.Read(r); err != nil {
			return 0, err
		}
		passInterim(to, &interim)
	}
	return status, nil
}

// connFailure converts a connection error that occurred before the response to a Result. If it broke an upload, the
// result is marked as inconclusive. The client may be to blame then, because upstreams close connections on which a
// body arrives too slowly.
func connFailure(c *conn, isUpload bool, err error) Result {
	if isTimeout(err) {
		return Result{Outcome: TimedOut, Err: err}
	}

	outcome := FailedBeforeResponse
	if !c.wrote {
		outcome = FailedBeforeWrite
	}
	return Result{
		Outcome:      outcome,
		StaleConn:    c.usedBefore && isConnClosed(err),
		Inconclusive: isUpload,
		Err:          err,
	}
}

// isConnClosed reports whether err means that a connection was closed or reset.
func isConnClosed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
