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
	"sync/atomic"
	"syscall"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// http1 sends each request on a connection of its own, and keeps idle connections for later requests.
type http1 struct {
	options Options
	conns   *fasthttp.HostClient // only its connection pool is used
}

// NewHTTP1 returns a transport for HTTP/1.1.
func NewHTTP1(o Options) Transport {
	return &http1{
		options: o,
		conns: &fasthttp.HostClient{
			Addr: o.Addr,
			DialTimeout: func(_ string, remaining time.Duration) (net.Conn, error) {
				c, socket, err := o.Dial(min(remaining, o.DialTimeout))
				if err != nil {
					return nil, err
				}
				return newConn(c, socket), nil
			},
			MaxConns:            math.MaxInt32, // the caller limits them
			MaxIdleConnDuration: o.MaxIdle,
			ConnPoolStrategy:    fasthttp.LIFO,
		},
	}
}

func (t *http1) IdleConns() int { return t.conns.IdleConnsCount() }

func (t *http1) Close() { t.conns.CloseIdleConnections() }

func (t *http1) RoundTrip(ctx context.Context, req Request, resp *fasthttp.Response) Result {
	for remaining := time.Until(req.Deadline); remaining > 0; remaining = time.Until(req.Deadline) {
		pooled, err := t.conns.AcquireConn(remaining, req.Header.ConnectionClose())
		if errors.Is(err, fasthttp.ErrTimeout) { // from the connection pool; Dial errors have other types
			return Result{Outcome: NoFreeConn, Err: err}
		} else if err != nil {
			return dialFailure(err, req.Deadline)
		}
		if err := ctx.Err(); err != nil { // AfterFunc would close the connection only after the request is written
			t.conns.CloseConn(pooled)
			return Result{Outcome: Aborted, Err: err, wroteNothing: true}
		}
		c := pooled.Conn().(*conn)
		if !c.usedBefore {
			c.release = func(reuse bool) {
				if reuse {
					t.conns.ReleaseConn(pooled)
				} else {
					t.conns.CloseConn(pooled)
				}
			}
		}
		c.stopWatching = context.AfterFunc(ctx, c.abort)
		result := t.sendAndReceive(c, &req, resp)
		result.wroteNothing = !c.wrote
		c.usedBefore = true
		if result.Body == nil && result.Tunnel == nil {
			c.finish(result.Outcome == Answered)
		}
		wasNotIdle := errors.Is(result.Err, errNotIdle)
		if (!wasNotIdle && !result.StaleConn) || ctx.Err() != nil {
			return result
		}
		t.conns.CloseIdleConnections() // the pool is last in, first out, so the others have been idle even longer
		if !wasNotIdle {
			return result // the upstream may have received the request, so the caller decides
		}
	}
	return Result{Outcome: TimedOut, Err: fasthttp.ErrTimeout, wroteNothing: true}
}

// sendAndReceive writes the request to c and reads the response.
func (t *http1) sendAndReceive(c *conn, req *Request, resp *fasthttp.Response) Result {
	rewrite.ResetResponse(resp)
	resp.SkipBody = req.Header.IsHead()
	c.wrote = false
	isUpload := req.IsBodyStream() // false after it was written
	mayBlock := isUpload || req.hasLargeBuffer()
	var err error
	mayHaveResponse := false
	switch {
	case !c.prepare(req.Deadline, mayBlock):
		err = errNotIdle
	case mayBlock:
		c.acquireReader()
		mayHaveResponse, err = t.upload(c, *req)
	default:
		err = c.writeAndWait(req.Request)
		// An upstream can reject a body and close the connection before it has read everything.
		mayHaveResponse = err != nil && c.wrote && !isTimeout(err)
		c.acquireReader() // only now, so that requests to a slow upstream need less memory
	}
	if failed, ok := errors.AsType[*BodyError](err); ok {
		return Result{Outcome: ClientBodyFailed, Err: failed}
	}
	if err != nil && !mayHaveResponse {
		return connFailure(c, isUpload, err)
	}
	// After an error, the upstream lacks a part of the request.
	c.notReusable = err != nil || req.Header.ConnectionClose()
	if hasConnectionAuth(&req.Header) {
		c.notReusable = true
		resetOnClose(c.socket)
	}
	if _, readErr := c.reader.Peek(1); readErr != nil {
		return connFailure(c, isUpload, cmp.Or(err, readErr))
	}
	return t.receive(c, req, resp)
}

// upload sends a streamed or large body. At the same time it waits for the response, because an upstream can reject a
// request before it has received everything. After an error, mayHaveResponse reports whether that may have happened.
// The idle timeout limits a stream, not the deadline, so the deadline is extended by its duration.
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
	var isSent atomic.Bool
	statusErr := make(chan error, 1)
	go func() {
		var status int
		err := panics.Catch(t.options.log, req.ID, func() (err error) {
			status, err = awaitStatus(c.reader, req.Interim)
			return err
		})
		// A success does not end the upload, because the upstream may still read the body.
		if isSuccess := err == nil && status/100 == 2; !isSuccess && !isSent.Load() && !isTimeout(err) {
			c.responded.Store(true)
			_ = c.SetWriteDeadline(longAgo)
			if isStream {
				req.StopBody()
			}
		}
		statusErr <- err
	}()
	err = c.writeRequest(req.Request)
	isSent.Store(true)
	c.writeTimeout = 0
	deadline := req.Deadline
	if isStream {
		deadline = deadline.Add(time.Since(began))
	}
	wait := deadline
	if _, isClient := errors.AsType[*BodyError](err); isClient || isTimeout(err) || (err != nil && !c.wrote) {
		wait = longAgo // there will be no response
	}
	_ = c.SetReadDeadline(wait)
	if readErr := <-statusErr; err != nil && c.responded.Load() {
		err = cmp.Or(readErr, errEarlyResponse)
	}
	deadlineErr := c.SetDeadline(deadline) // also after an error, for the rest of the response
	if err == nil {
		return deadlineErr == nil, deadlineErr
	}
	return c.wrote && !isTimeout(err), err
}

// awaitStatus passes on 1xx responses until the final response begins. It returns its status, or 0 if it is malformed.
func awaitStatus(r *bufio.Reader, to InterimSender) (status int, err error) {
	for range maxInterim {
		start, err := r.Peek(len("HTTP/1.1 200"))
		if err != nil {
			return 0, err
		}
		status, _ = strconv.Atoi(string(start[len("HTTP/1.1 "):]))
		if status/100 != 1 || status == fasthttp.StatusSwitchingProtocols {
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

// connFailure classifies an error that occurred before the response. Upstreams close connections on which a body
// arrives too slowly, so a broken upload is inconclusive.
func connFailure(c *conn, isUpload bool, err error) Result {
	if isTimeout(err) {
		return Result{Outcome: TimedOut, Err: err}
	}
	outcome := FailedBeforeResponse
	if !c.wrote {
		outcome = FailedBeforeWrite
	}
	stale := c.usedBefore && (errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE))
	return Result{Outcome: outcome, StaleConn: stale, Inconclusive: isUpload, Err: err}
}
