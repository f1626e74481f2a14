package proxy

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

const (
	// stallTimeout is how long an HTTP/2 connection may stop in the middle of a frame. All its requests fail afterwards.
	stallTimeout = 30 * time.Second

	// maxOfClient is how many requests a client can have on a connection that others use too. It is a quarter of the requests that
	// most servers accept on one connection.
	maxOfClient = 25
)

// http2Conn is a connection that exists, or that is being opened.
//
// Its requests share a window for their bodies, and servers end a connection after too many resets. So a client could harm the
// others. That is why a client that sends a streamed body, or more than maxOfClient requests, gets a connection of its own.
type http2Conn struct {
	opened      chan struct{} // closed when the next two are valid
	client      *h2.Client
	err         error // why there is no connection
	isSingleUse bool  // it ends with a reset, so that it leaves no local port in TIME_WAIT

	mu sync.Mutex
	// requests has the number for each client. Those that were reset count until the connection ends.
	requests  map[netip.Addr]int
	isPrivate bool // no other client can join
}

// join counts a request of a client. It returns false if the client must use another connection.
func (c *http2Conn) join(client netip.Addr, isUpload bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.requests[client]
	isAlone := len(c.requests) == 0 || len(c.requests) == 1 && n > 0
	needsOwn := isUpload || n >= maxOfClient
	if !isAlone && (c.isPrivate || needsOwn) {
		return false
	}
	c.requests[client] = n + 1
	c.isPrivate = c.isPrivate || needsOwn
	return true
}

func (c *http2Conn) leave(client netip.Addr, wasReset bool) {
	if wasReset {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.requests[client]--; c.requests[client] == 0 {
		delete(c.requests, client)
	}
	c.isPrivate = c.isPrivate && len(c.requests) > 0
}

// wait returns the connection when it is open.
func (c *http2Conn) wait(timeout time.Duration) (*h2.Client, error) {
	select {
	case <-c.opened:
		return c.client, c.err
	default:
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-c.opened:
		return c.client, c.err
	case <-timer.C:
		return nil, fmt.Errorf("cannot connect in time: %w", os.ErrDeadlineExceeded)
	}
}

func (c *http2Conn) isOpen() bool {
	select {
	case <-c.opened:
		return c.err == nil
	default:
		return false
	}
}

// hasEnded reports whether the connection accepts no further requests, and never will.
func (c *http2Conn) hasEnded() bool {
	select {
	case <-c.opened:
		return c.err != nil || c.client.HasEnded()
	default:
		return false
	}
}

// http2Stream is a request on a connection that others use too.
type http2Stream struct {
	*h2.ClientStream
	conn   *http2Conn
	client netip.Addr
}

// Close ends the stream.
func (s *http2Stream) Close() { s.conn.leave(s.client, !s.ClientStream.Close()) }

// openStream sends a request on a connection that has room for it, or on a new one.
func (b *backend) openStream(ex *Exchange, deadline time.Time) (*http2Stream, error) {
	client, isUpload := ex.Client.LimitAddr, ex.outbound.IsBodyStream()
	for {
		list := b.http2.Load()
		for _, c := range *list {
			if c.hasEnded() || !c.join(client, isUpload) {
				continue
			}
			if s, err := b.send(c, ex, deadline); s != nil || err != nil {
				return s, err
			}
		}
		c := &http2Conn{opened: make(chan struct{}), requests: map[netip.Addr]int{}}
		c.join(client, isUpload)
		changed := append(slices.DeleteFunc(slices.Clone(*list), (*http2Conn).hasEnded), c)
		if !b.http2.CompareAndSwap(list, &changed) {
			continue // another request is opening one
		}
		if !b.pool.backends.spawn(func() { b.open(c) }) {
			c.err = net.ErrClosed
			close(c.opened)
		}
		if s, err := b.send(c, ex, deadline); s != nil || err != nil {
			return s, err
		}
		if !c.client.HadRequests() {
			return nil, fmt.Errorf("%s accepts no requests: %w", b.addr, h2.ErrNotProcessed)
		} // otherwise, others have used all of the new connection
	}
}

// openOnlyStream sends a request on a new connection that is not pooled, and that ends with this request.
func (b *backend) openOnlyStream(ex *Exchange, deadline time.Time) (*http2Stream, error) {
	c := &http2Conn{opened: make(chan struct{}), requests: map[netip.Addr]int{ex.Client.LimitAddr: 1}, isSingleUse: true}
	if b.open(c); c.err != nil {
		return nil, c.err
	}
	defer c.client.Close()
	if s, err := b.send(c, ex, deadline); s != nil || err != nil {
		return s, err
	}
	return nil, fmt.Errorf("%s accepts no requests: %w", b.addr, h2.ErrNotProcessed)
}

// send sends a request that has joined the connection. It returns nil if the connection has no room for it.
func (b *backend) send(c *http2Conn, ex *Exchange, deadline time.Time) (*http2Stream, error) {
	client, err := c.wait(time.Until(deadline))
	err = cmp.Or(err, ex.ctx.Err()) // the client may have left in the meantime
	if err == nil && !client.AcceptsHeader(&ex.outbound.Header) {
		err = ErrHeaderTooLarge
	}
	if err == nil {
		if s := client.Open(ex.outbound, b.pool.key.scheme(), time.Until(deadline)); s != nil {
			s.Client = ex.Client.LimitAddr
			return &http2Stream{ClientStream: s, conn: c, client: ex.Client.LimitAddr}, nil
		}
	}
	c.leave(ex.Client.LimitAddr, false)
	return nil, err
}

// open connects. Several requests may wait for it, so the time that is left for one of them does not matter.
func (b *backend) open(c *http2Conn) {
	defer close(c.opened)
	dialed, err := b.dial(b.addr, 0)
	if err != nil {
		c.err = err
		return
	}
	if c.isSingleUse {
		dialed.(*conn).resetOnClose()
	}
	c.client = b.newHTTP2Client(dialed)
	if err := c.client.WaitForSettings(b.pool.backends.options.dialTimeout); err != nil {
		c.err = fmt.Errorf("cannot begin HTTP/2 with %s: %w", b.addr, err)
	}
}

func (b *backend) newHTTP2Client(conn net.Conn) *h2.Client {
	return h2.NewClient(conn, h2.Limits{
		MaxHeaderBytes: maxResponseHeader, ReadTimeout: stallTimeout, WriteTimeout: stallTimeout, IdleTimeout: b.pool.backends.options.maxIdle,
		Windows: b.pool.backends.http2Windows,
	})
}

// closeHTTP2 lets the connections end with their last requests. One that is being opened ends when it is idle.
func (b *backend) closeHTTP2() {
	for _, c := range *b.http2.Load() {
		if c.isOpen() {
			c.client.Close()
		}
	}
}
