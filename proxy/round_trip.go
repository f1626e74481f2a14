package proxy

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// attemptOutcome is the result of one attempt. It determines whether the request can be retried.
type attemptOutcome uint8

const (
	answered             attemptOutcome = iota // response received; its body may still be streaming
	dialFailed                                 // no connection, nothing sent
	noFreeConn                                 // all connections in use, nothing sent
	clientLimited                              // the client has too many connections, nothing sent
	failedBeforeWrite                          // connection failed before any byte was written
	failedBeforeResponse                       // connection failed before the first byte of the response
	malformed                                  // invalid or incomplete response
	headerTooLarge                             // larger than maxResponseHeader
	clientBodyFailed                           // reading the client's request body failed
	requestTooLarge                            // the upstream does not accept so large a request header
	timedOut                                   // the deadline passed
	aborted                                    // the client disconnected
	outcomeCount
)

func (a attemptOutcome) String() string {
	return [outcomeCount]string{
		"answered", "connect_failed", "busy", "client_limit", "unsent", "reset", "malformed", "header_too_large", "unread",
		"request_too_large",
		"timeout", "aborted",
	}[a]
}

// wasSent reports whether the upstream may have received the request.
func (a attemptOutcome) wasSent() bool {
	switch a {
	case dialFailed, noFreeConn, clientLimited, failedBeforeWrite:
		return false
	}
	return true
}

// attemptResult is the outcome of one attempt with its details.
type attemptResult struct {
	outcome attemptOutcome
	status  int // only if answered
	// staleConn means that a pooled connection was closed by the upstream while idle. This is
	// normal and no sign of a failure.
	staleConn bool
	// staleAddress means that no connection could be opened, and the upstream has other addresses now. The request is sent to one
	// of them at once.
	staleAddress bool
	// inconclusive means that the failure says nothing about the upstream: the client may have caused
	// it, or there was hardly any time left.
	inconclusive bool
	// connInUse means that a body stream or tunnel still uses the connection.
	connInUse bool
	err       error
}

// isOverloaded reports whether the status suggests trying another backend.
func (a attemptResult) isOverloaded() bool {
	return a.outcome == answered &&
		(a.status == fasthttp.StatusBadGateway || a.status == fasthttp.StatusServiceUnavailable ||
			a.status == fasthttp.StatusGatewayTimeout)
}

// breakerResult returns how the attempt counts for the circuit breaker.
func (a attemptResult) breakerResult() breaker.Result {
	if a.inconclusive || a.staleAddress {
		return breaker.Neutral
	}
	switch a.outcome {
	case answered:
		if a.isOverloaded() {
			return breaker.Failure
		}
		return breaker.Success
	case dialFailed, malformed, timedOut:
		return breaker.Failure
	case failedBeforeWrite, failedBeforeResponse:
		if !a.staleConn {
			return breaker.Failure
		}
	}
	return breaker.Neutral
}

// roundTrip sends the request once and reads the response. If the body is streamed or the
// connection becomes a tunnel, the connection stays in use.
func (b *backend) roundTrip(ex *Exchange, deadline time.Time) attemptResult {
	if b.pool.key.http2 {
		return b.roundTripHTTP2(ex, deadline)
	}
	return b.roundTripHTTP1(ex, deadline)
}

func (b *backend) roundTripHTTP1(ex *Exchange, deadline time.Time) attemptResult {
	for remaining := time.Until(deadline); remaining > 0; remaining = time.Until(deadline) {
		pooled, err := b.client.AcquireConn(remaining, false)
		if err != nil {
			result := notConnected(err, deadline)
			result.inconclusive = b.isLocalError(err)
			return result
		}
		if err := ex.ctx.Err(); err != nil { // AfterFunc would close the connection only after the request is written
			b.client.CloseConn(pooled)
			return attemptResult{outcome: aborted, err: err}
		}
		c := pooled.Conn().(*conn)
		if !c.prepare(deadline, ex.outbound.IsBodyStream()) {
			b.client.CloseConn(pooled)
			// The pool is last in, first out, so the remaining connections have been idle even
			// longer.
			b.client.CloseIdleConnections()
			continue
		}
		ex.keepConn = context.AfterFunc(ex.ctx, c.abort)
		result, reader := b.sendAndReceive(c, ex, deadline)
		if errors.Is(result.err, errNotIdle) && ex.keepConn() { // nothing was sent
			releaseReader(reader)
			b.client.CloseConn(pooled)
			b.client.CloseIdleConnections()
			continue
		}
		c.usedBefore = true
		if result.connInUse {
			b.handOver(c, reader, ex, func(reuse bool) {
				if releaseReader(reader); reuse {
					b.client.ReleaseConn(pooled)
				} else {
					b.client.CloseConn(pooled)
				}
			})
			return result
		}
		if b.finish(c, reader, ex, result) {
			b.client.ReleaseConn(pooled)
			return result
		}
		b.client.CloseConn(pooled)
		return result
	}
	return attemptResult{outcome: timedOut, err: fasthttp.ErrTimeout}
}

// prepare sets the deadline and checks that a reused connection is still open and has no unread
// input. Leftover bytes would be parsed as the next response. Without TLS, writeAndWait checks this for
// requests that are not streamed.
func (c *conn) prepare(deadline time.Time, isUpload bool) bool {
	err := c.SetDeadline(deadline)
	if !c.usedBefore || !isUpload && !c.isTLS {
		return err == nil
	}
	return err == nil && c.isIdle() && !c.hasBufferedTLSData(deadline)
}

// finish detaches the connection from the exchange. It returns true if the connection can be
// reused.
func (b *backend) finish(c *conn, reader *bufio.Reader, ex *Exchange, result attemptResult) bool {
	c.notReusable = c.notReusable || reader.Buffered() > 0
	releaseReader(reader)
	if result.outcome != answered {
		c.resetOnClose()
	}
	return ex.keepConn() && result.reusable(c, ex)
}

func (a attemptResult) reusable(c *conn, ex *Exchange) bool {
	return a.outcome == answered && !c.notReusable && !ex.Response.ConnectionClose() && !mayHaveLateBody(ex.Response)
}

// hasConnectionAuth reports whether a request has a login that servers remember for the whole connection (RFC 4559).
// That connection must not carry another request, or a stranger would act as this user (traefik/traefik#13902).
func hasConnectionAuth(h *fasthttp.RequestHeader) bool {
	for _, value := range h.PeekAll(fasthttp.HeaderAuthorization) {
		for _, scheme := range []string{"NTLM", "Negotiate", "Kerberos"} {
			if len(value) >= len(scheme) && strings.EqualFold(string(value[:len(scheme)]), scheme) {
				return true
			}
		}
	}
	return false
}

// mayHaveLateBody reports whether a faulty upstream has announced a body that a 204 must not have. It may arrive after
// the header, and the next client on the connection would receive it as its response.
func mayHaveLateBody(r *fasthttp.Response) bool {
	size := r.Header.ContentLength()
	return r.StatusCode() == fasthttp.StatusNoContent && (size > 0 || size == -1)
}

// handOver passes the connection to a tunnel or to a response body stream.
func (b *backend) handOver(c *conn, reader *bufio.Reader, ex *Exchange, release func(reuse bool)) {
	uncount := b.countOpenResponse(ex)
	releaseBoth := func(reuse bool) {
		release(reuse)
		uncount()
	}
	if ex.Response.StatusCode() == fasthttp.StatusSwitchingProtocols {
		ex.Tunnel = &Tunnel{
			webSockets: b.pool.backends.webSockets, log: &b.pool.backends.options.Log, upstream: c, reader: reader, idleTimeout: ex.upstream.idleTimeout,
			release: sync.OnceFunc(func() { releaseBoth(false) }),
		}
		ex.keepConn() // the tunnel ends with the client connection, not with the context
		return
	}
	streamBody(c, reader, ex, releaseBoth)
}

func notConnected(err error, deadline time.Time) attemptResult {
	o := dialFailed
	switch {
	case errors.Is(err, fasthttp.ErrNoFreeConns), errors.Is(err, fasthttp.ErrTimeout):
		// Errors of the connection pool. Those of dial have other types.
		o = noFreeConn
	case time.Until(deadline) <= 0:
		o = timedOut
	}
	return attemptResult{outcome: o, err: err}
}

// sendAndReceive writes the request to c and reads the response. The caller must release the reader.
func (b *backend) sendAndReceive(c *conn, ex *Exchange, deadline time.Time) (result attemptResult, reader *bufio.Reader) {
	b.pool.backends.clearResponse(ex.Response)
	ex.Response.SkipBody = ex.outbound.Header.IsHead()
	c.wrote = false
	var err error
	mayHaveResponse := false
	isUpload := ex.outbound.IsBodyStream() // false after it was written
	if isUpload {
		reader = acquireReader(c)
		mayHaveResponse, err = b.upload(c, reader, ex, deadline)
	} else {
		err = c.writeAndWait(ex.outbound)
		reader = acquireReader(c) // only now, so that requests to a slow upstream need less memory
	}
	if failed, ok := errors.AsType[*BodyError](err); ok {
		return attemptResult{outcome: clientBodyFailed, err: failed}, reader
	}
	if err != nil && !mayHaveResponse {
		o := failedBeforeResponse
		if !c.wrote {
			o = failedBeforeWrite
		}
		return connError(o, c, isUpload, err), reader
	}
	c.notReusable = err != nil // the upstream has not received the whole request
	if hasConnectionAuth(&ex.outbound.Header) {
		c.notReusable = true
		c.resetOnClose()
	}
	if _, readErr := reader.Peek(1); readErr != nil {
		return connError(failedBeforeResponse, c, isUpload, cmp.Or(err, readErr)), reader
	}
	return receive(reader, c, ex), reader
}

// upload sends a streamed body. At the same time it waits for the response, because an upstream can reject a request before it
// has received everything. Then the upload ends. After an error, mayHaveResponse reports whether there may be a response. The
// duration of an upload is limited by the idle timeout, not by the deadline, so the deadline is extended afterwards.
func (b *backend) upload(c *conn, reader *bufio.Reader, ex *Exchange, deadline time.Time) (mayHaveResponse bool, err error) {
	began := time.Now()
	if err := c.SetReadDeadline(time.Time{}); err != nil {
		return false, err
	}
	c.writeTimeout = ex.upstream.idleTimeout
	c.responded.Store(false)
	early := c.watchForEarlyResponse(reader, ex)
	err = c.writeRequest(ex.outbound)
	early.isSent.Store(true)
	c.writeTimeout = 0
	deadline = deadline.Add(time.Since(began))
	wait := deadline
	if _, isClient := errors.AsType[*BodyError](err); isClient || isTimeout(err) || err != nil && !c.wrote {
		wait = time.Unix(1, 0) // there will be no response
	}
	_ = c.SetReadDeadline(wait)
	<-early.done
	if err != nil && c.responded.Load() {
		err = cmp.Or(early.err, errEarlyResponse)
	}
	deadlineErr := c.SetDeadline(deadline) // also after an error, for the rest of the response
	if err == nil {
		return deadlineErr == nil, deadlineErr
	}
	return c.wrote && !isTimeout(err), err
}

// earlyResponse is a response that may begin before the request is sent.
type earlyResponse struct {
	isSent atomic.Bool // the upload has ended
	done   chan struct{}
	err    error // why no status was read; valid after done is closed
}

// watchForEarlyResponse ends the upload if the upstream responds before it is complete. A success does not end it, because the
// upstream may still read the body.
func (c *conn) watchForEarlyResponse(reader *bufio.Reader, ex *Exchange) *earlyResponse {
	early, body := &earlyResponse{done: make(chan struct{})}, ex.outbound.BodyStream()
	go func() {
		defer close(early.done)
		var status int
		early.err = ex.catchPanic(func() (err error) {
			status, err = awaitStatus(reader, ex)
			return err
		})
		isSuccess := early.err == nil && status/100 == 2
		if !isSuccess && !early.isSent.Load() && !isTimeout(early.err) {
			c.endUpload()
			stopBody(body)
		}
	}()
	return early
}

// awaitStatus waits for the final response and returns its status, or 0 if it is malformed. It passes on 1xx responses before it.
func awaitStatus(r *bufio.Reader, ex *Exchange) (status int, err error) {
	for range maxInterim {
		start, err := r.Peek(len("HTTP/1.1 200"))
		if err != nil {
			return 0, err
		}
		status, _ = strconv.Atoi(string(start[len("HTTP/1.1 "):]))
		if status < fasthttp.StatusContinue || status >= fasthttp.StatusOK || status == fasthttp.StatusSwitchingProtocols {
			return status, nil
		}
		var interim fasthttp.ResponseHeader
		if err := interim.Read(r); err != nil {
			return 0, err
		}
		ex.passInterim(&interim)
	}
	return status, nil
}

// connError classifies an error that occurred before the response. Upstreams close connections on which
// a body arrives too slowly, so a broken upload is inconclusive.
func connError(o attemptOutcome, c *conn, isUpload bool, err error) attemptResult {
	if isTimeout(err) {
		return attemptResult{outcome: timedOut, err: err}
	}
	stale := c.usedBefore && (errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE))
	return attemptResult{outcome: o, staleConn: stale, inconclusive: isUpload, err: err}
}

func parseError(err error) attemptResult {
	// The parser's error includes the response header, which may contain secrets.
	text, _, _ := strings.Cut(err.Error(), ", contents:")
	if isTimeout(err) {
		return attemptResult{outcome: timedOut, err: errors.New(text)}
	}
	if _, tooLarge := errors.AsType[*fasthttp.ErrSmallBuffer](err); tooLarge {
		// Clients can cause that, for example with a long query that the upstream repeats in a redirect.
		return attemptResult{outcome: headerTooLarge, inconclusive: true, err: errors.New("response header is too large")}
	}
	return attemptResult{outcome: malformed, err: errors.New(text)}
}

func isTimeout(err error) bool {
	var t interface{ Timeout() bool }
	return errors.As(err, &t) && t.Timeout()
}
