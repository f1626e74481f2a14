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
	// stallTimeout is how long an HTTP/2 connection may stall in the middle of a frame. All its requests fail
	// afterwards.
	stallTimeout = 30 * time.Second
	// maxStreamsPerClient is how many requests a client can have on a connection that others use too. It is a quarter
	// of the streams that most servers accept.
	maxStreamsPerClient = 25
)

// http2Conn is a connection that exists, or that is being opened.
//
// Its requests share a flow control window for their bodies, and servers close a connection after too many resets. So
// one client could harm the others. That is why a client that sends a streamed or large body, or more than
// maxStreamsPerClient requests, gets a connection of its own.
type http2Conn struct {
	opened chan struct{} // closed when client and err are valid
	client *h2.Client
	err    error // why there is no connection

	mu sync.Mutex
	// requests counts the streams of each client. A stream that was reset counts until the connection is closed.
	requests  map[netip.Addr]int
	isPrivate bool // no other client can join
}

// join counts a request of a client. It returns false if the client must use another connection.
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

// hasEnded reports whether the connection accepts no further requests, and never will.
func (c *http2Conn) hasEnded() bool {
	return isClosed(c.opened) && (c.err != nil || c.client.HasEnded())
}

// openStream sends a request on a connection that has room for it, or on a new one.
func (t *http2) openStream(ctx context.Context, req *Request) (*http2Stream, error) {
	isUpload := req.IsBodyStream()
	isSingleUse := req.Header.ConnectionClose() || hasConnectionAuth(&req.Header)

	for {
		// Try the existing connections first.
		existing := t.conns.Load()
		for _, c := range *existing {
			if isSingleUse || c.hasEnded() {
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

		// Open a new connection. A shared one is added to the list first, so that other requests can wait for it.
		c := &http2Conn{opened: make(chan struct{}), requests: map[netip.Addr]int{}}
		c.join(req.Client, isUpload)
		if isSingleUse {
			t.connect(c, req)
		} else {
			updated := slices.DeleteFunc(slices.Clone(*existing), (*http2Conn).hasEnded)
			updated = append(updated, c)
			if !t.conns.CompareAndSwap(existing, &updated) {
				continue // another request is opening a connection
			}
			go t.connect(c, nil) // several requests may wait for it, so no single request's deadline applies
		}

		stream, err := t.send(ctx, c, req)
		if stream != nil {
			stream.ownsConn = isSingleUse
			return stream, err
		}
		if isSingleUse && c.err == nil {
			c.client.Close()
		}
		if err != nil {
			return nil, err
		}

		// The new connection has no room. Start over if other requests have filled it. Give up if it never took any.
		if !c.client.HadRequests() {
			return nil, fmt.Errorf("%s accepts no requests: %w", t.options.Addr, h2.ErrNotProcessed)
		}
	}
}

// send sends a request that has joined the connection, waiting for the connection to open if necessary. It returns
// neither a stream nor an error if the connection has no room. Unless it returns a stream, it undoes the join.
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
	return &http2Stream{ClientStream: stream, conn: c, idleTimeout: req.IdleTimeout}, nil
}

// connect opens c. DialTimeout applies to dialing, and again to the wait for the server's settings. If c is for a
// single request, that request's deadline limits both steps too. For a shared connection, single is nil.
func (t *http2) connect(c *http2Conn, single *Request) {
	defer close(c.opened)

	timeout := func() time.Duration {
		if single == nil {
			return t.options.DialTimeout
		}
		return min(time.Until(single.Deadline), t.options.DialTimeout)
	}

	nc, socket, err := t.options.Dial(timeout())
	if err != nil {
		c.err = err
		return
	}
	if single != nil && hasConnectionAuth(&single.Header) {
		resetOnClose(socket)
	}

	c.client = h2.NewClient(nc, h2.Limits{
		MaxHeaderBytes: MaxResponseHeader,
		ReadTimeout:    stallTimeout,
		WriteTimeout:   stallTimeout,
		IdleTimeout:    t.options.MaxIdle,
		Windows:        t.options.windows,
	})
	if err := c.client.WaitForSettings(timeout()); err != nil {
		c.err = fmt.Errorf("cannot start HTTP/2 with %s: %w", t.options.Addr, err)
	}
}
