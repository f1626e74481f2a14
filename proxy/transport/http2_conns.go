package transport

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

const (
	// stallTimeout is how long reading or writing one HTTP/2 frame may stall. After that, the connection is closed and
	// all its requests fail.
	stallTimeout = 30 * time.Second
	// maxStreamsPerClient is how many streams one client can have on a connection that it shares with other clients. It
	// is a quarter of the 100 concurrent streams that most servers accept.
	maxStreamsPerClient = 25
)

// http2Conn is a connection that exists, or that is being opened.
//
// One client could harm the others on a shared connection. Its uploads could fill the connection's flow control window,
// and its canceled requests could make the server close the connection for too many stream resets. So a client that
// sends a streamed or large body, or more than maxStreamsPerClient requests, gets a connection of its own.
type http2Conn struct {
	opened   chan struct{} // closed when the next three fields are valid
	client   *h2.Client
	lifetime *lifetime
	err      error // why there is no connection

	isForUpload bool // it is opened for a streamed body of known length

	mu sync.Mutex
	// requests counts the streams of each client. A stream that was reset counts until the connection is closed.
	requests  map[netip.Addr]int
	isPrivate bool // the connection is reserved for the client that is using it
}

// join registers a client's request on the connection. It returns false if the connection is reserved for another
// client, or if this client needs a connection of its own and others are using this one.
func (c *http2Conn) join(client netip.Addr, isUpload bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	streams := c.requests[client]
	isAlone := len(c.requests) == 0 || (len(c.requests) == 1 && streams > 0)
	needsOwnConn := isUpload || streams >= maxStreamsPerClient
	if !isAlone && (c.isPrivate || needsOwnConn) {
		return false
	}

	c.requests[client] = streams + 1
	c.isPrivate = c.isPrivate || needsOwnConn
	return true
}

// leave undoes join.
func (c *http2Conn) leave(client netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.requests[client]--
	if c.requests[client] == 0 {
		delete(c.requests, client)
	}
	if len(c.requests) == 0 {
		c.isPrivate = false
	}
}

// hasEnded reports whether the connection will never accept another request, because it has failed to open, is closing
// or is closed.
func (c *http2Conn) hasEnded() bool {
	return isClosed(c.opened) && (c.err != nil || c.client.HasEnded())
}

// closeIfTooOld makes a connection whose lifetime is over close after its last stream.
func (c *http2Conn) closeIfTooOld() {
	if isClosed(c.opened) && c.err == nil && c.lifetime.isOver() {
		c.lifetime.prepareClose()
		c.client.Close()
	}
}

// openStream sends a request on a connection that has room for it, or on a new one.
func (t *http2) openStream(ctx context.Context, req *Request) (*http2Stream, error) {
	isUpload := req.IsBodyStream()
	claimsWindow := isUpload && req.Header.ContentLength() > 0
	isSingleUse := t.maxIdle.Load() == 0 || hasConnectionAuth(&req.Header)

	for {
		// Try the existing connections first.
		existing := t.conns.Load()
		for _, c := range *existing {
			c.closeIfTooOld()
			if isSingleUse || c.hasEnded() {
				continue
			}
			// An upload may claim the whole window. All others that wait for the same connection would then need the
			// next one, and connections would be opened one after the other.
			if !isClosed(c.opened) && (claimsWindow || c.isForUpload) {
				continue
			}
			hasJoined := c.join(req.Client, isUpload)
			if !hasJoined {
				continue
			}

			stream, err := t.send(ctx, c, req)
			if stream != nil || err != nil {
				return stream, err
			}
		}

		// Open a new connection. Unless it is for this request only, add it to t.conns before dialing, so that
		// concurrent requests wait for it instead of opening their own.
		c := &http2Conn{opened: make(chan struct{}), isForUpload: claimsWindow, requests: map[netip.Addr]int{}}
		c.join(req.Client, isUpload)
		remaining := time.Until(req.Deadline)
		timeout := cmp.Or(req.ConnectTimeout, remaining)
		if isSingleUse {
			t.connect(c, min(timeout, remaining), req)
		} else {
			updated := slices.DeleteFunc(slices.Clone(*existing), (*http2Conn).hasEnded)
			updated = append(updated, c)
			if !t.conns.CompareAndSwap(existing, &updated) {
				continue // another request has just added a connection, so try that one
			}
			go t.connect(c, timeout, nil) // several requests may wait for it, so no single request's deadline applies
		}

		stream, err := t.send(ctx, c, req)
		if isSingleUse && c.err == nil {
			c.client.Close() // after the stream
		}
		if stream != nil || err != nil {
			return stream, err
		}

		// The new connection has no free stream. If other requests have taken them all, start over. If it has never
		// accepted a request, give up, because the next connection would probably be no different.
		if !c.client.HadRequests() {
			c.client.Close() // or each request would leave a connection behind
			return nil, fmt.Errorf("%s accepts no requests: %w", t.options.Addr, h2.ErrNotProcessed)
		}
	}
}

// send opens a stream for the request on c, waiting for c to connect if necessary. The caller must have called c.join,
// which send undoes unless it returns a stream. If c cannot take another stream, send returns nil, nil.
func (t *http2) send(ctx context.Context, c *http2Conn, req *Request) (*http2Stream, error) {
	if !isClosed(c.opened) {
		select {
		case <-c.opened:
		case <-time.After(time.Until(req.Deadline)):
			c.leave(req.Client)
			return nil, fmt.Errorf("cannot connect in time: %w", os.ErrDeadlineExceeded)
		}
	}

	err := cmp.Or(c.err, ctx.Err()) // the client may have disconnected in the meantime
	if err == nil && !c.client.AcceptsHeader(&req.Header) {
		err = ErrRequestTooLarge
	}
	if err != nil {
		c.leave(req.Client)
		return nil, err
	}

	stream := c.client.Open(req.Request, t.options.Scheme, time.Until(req.Deadline))
	if stream == nil {
		c.leave(req.Client)
		return nil, nil
	}

	stream.Client = req.Client
	return &http2Stream{ClientStream: stream, conn: c, idleTimeout: req.IdleTimeout, ctx: ctx}, nil
}

// connect dials the upstream and starts HTTP/2 within the timeout. It sets c.client or c.err, and then closes c.opened.
// For a single-use connection, single is its request. For a shared connection, single is nil.
func (t *http2) connect(c *http2Conn, timeout time.Duration, single *Request) {
	defer close(c.opened)

	deadline := time.Now().Add(timeout)
	nc, socket, err := t.options.Dial(timeout)
	if err != nil {
		c.err = err
		return
	}
	if single != nil && hasConnectionAuth(&single.Header) {
		resetOnClose(socket)
	}

	c.lifetime = newLifetime(socket, t.options.Rand())
	c.client = h2.NewClient(nc, h2.Limits{
		MaxHeaderBytes: MaxResponseHeader,
		ReadTimeout:    max(stallTimeout, timeout), // also applies to the SETTINGS frame
		WriteTimeout:   stallTimeout,
		IdleTimeout:    time.Duration(t.maxIdle.Load()),
		Windows:        t.options.windows,
	})
	if err := c.client.WaitForSettings(time.Until(deadline)); err != nil {
		c.err = fmt.Errorf("cannot start HTTP/2 with %s: %w", t.options.Addr, err)
	}
}
