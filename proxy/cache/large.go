package cache

import (
	"errors"
	"io"
	"net/netip"
	"sync"
	"weak"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/membudget"
)

const (
	// maxWhole is the largest body that is written at once. Each write has a time limit, which slow clients would miss with a larger one.
	maxWhole = 64 << 10
	// partSize is how much of a larger body is written at once.
	partSize = 32 << 10
)

// openRequests counts the requests for [Options.MaxPerClient].
type openRequests struct {
	max int // 0: no limit

	mu       sync.Mutex
	byClient map[netip.Addr]int
}

func (o *openRequests) add(client netip.Addr, n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byClient[client] += n; o.byClient[client] == 0 {
		delete(o.byClient, client)
	}
}

// hasTooMany is false for an invalid address, which stands for all clients of a load balancer that does not name them.
func (o *openRequests) hasTooMany(client netip.Addr) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.max > 0 && client.IsValid() && o.byClient[client] >= o.max
}

// canSend reports whether a client can get a stored body without using more than its share of the memory.
func (c *Cache) canSend(b *storedBody, client netip.Addr) bool {
	return len(b.data) <= maxWhole || !c.open.hasTooMany(client) && c.sending.canHold(b, client)
}

// largeBodies limits the memory for large bodies that are being sent or renewed. A slow client keeps one in memory, even after the store has
// removed it. A body counts once in the total, and once for each client that holds it. A client can have a quarter of the memory.
type largeBodies struct {
	max int // bytes

	mu       sync.Mutex
	holders  map[*storedBody]map[netip.Addr]int // the number of requests of each client
	used     int                                // bytes
	byClient map[netip.Addr]int                 // bytes
}

func newLargeBodies(maxBytes int) *largeBodies {
	return &largeBodies{max: maxBytes, holders: map[*storedBody]map[netip.Addr]int{}, byClient: map[netip.Addr]int{}}
}

// canHold reports whether hold would succeed.
func (l *largeBodies) canHold(b *storedBody, client netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.fits(b, client)
}

func (l *largeBodies) fits(b *storedBody, client netip.Addr) bool {
	clients := l.holders[b]
	return clients[client] > 0 || l.byClient[client]+cap(b.data) <= l.max/4 && (clients != nil || l.used+cap(b.data) <= l.max)
}

// hold counts a large body until release. It returns false if the body is small, or if there is too little memory.
func (l *largeBodies) hold(b *storedBody, client netip.Addr) bool {
	if len(b.data) <= maxWhole {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.fits(b, client) {
		return false
	}
	if l.holders[b] == nil {
		l.holders[b] = map[netip.Addr]int{}
		l.used += cap(b.data)
	}
	if l.holders[b][client]++; l.holders[b][client] == 1 {
		l.byClient[client] += cap(b.data)
	}
	return true
}

func (l *largeBodies) release(b *storedBody, client netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	clients := l.holders[b]
	if clients[client]--; clients[client] > 0 {
		return
	}
	delete(clients, client)
	if l.byClient[client] -= cap(b.data); l.byClient[client] == 0 {
		delete(l.byClient, client)
	}
	if len(clients) == 0 {
		delete(l.holders, b)
		l.used -= cap(b.data)
	}
}

// send makes b.data[from:to] the body of a response.
func (c *Cache) send(b *storedBody, from, to int, req *Request, resp *fasthttp.Response) {
	switch client := req.Client; {
	case len(b.data) <= maxWhole:
		resp.SetBodyRaw(b.data[from:to])
	case to-from <= maxWhole:
		resp.SetBody(b.data[from:to]) // a copy, because a small range would keep the whole body in memory
	case c.sending.hold(b, client):
		c.open.add(client, 1)
		req.setBodyStream(resp, &largeBody{rest: b.data[from:to], onClose: sync.OnceFunc(func() {
			c.sending.release(b, client)
			c.open.add(client, -1)
		})}, to-from)
	default:
		c.open.add(client, 1)
		req.setBodyStream(resp, &weakBody{stored: weak.Make(b), from: from, to: to, onClose: sync.OnceFunc(func() { c.open.add(client, -1) })}, to-from)
	}
}

// weakBody sends a stored body without keeping it in memory. So clients still get it if the upstream fails while [largeBodies] is full. It
// breaks off after the store has removed the body.
type weakBody struct {
	stored   weak.Pointer[storedBody]
	from, to int // the part that is left
	onClose  func()
}

var errRemoved = errors.New("the response was removed from the cache while it was being sent")

// Read implements [io.Reader].
func (b *weakBody) Read(p []byte) (int, error) {
	if b.from == b.to {
		return 0, io.EOF
	}
	stored := b.stored.Value()
	if stored == nil {
		return 0, errRemoved
	}
	n := copy(p, stored.data[b.from:b.to])
	b.from += n
	return n, nil
}

// WriteTo implements [io.WriterTo]. It writes copies, because a write to a slow client would keep the whole body in memory.
func (b *weakBody) WriteTo(w io.Writer) (int64, error) { return membudget.Copy(w, b) }

// Close implements [io.Closer].
func (b *weakBody) Close() error {
	b.onClose()
	return nil
}

// largeBody sends a stored body in parts.
type largeBody struct {
	rest    []byte
	onClose func()
}

// Read implements [io.Reader].
func (b *largeBody) Read(p []byte) (int, error) {
	if len(b.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

// SupportsBodyWriteTo makes fasthttp use WriteTo.
func (b *largeBody) SupportsBodyWriteTo() bool { return true }

// WriteTo implements [io.WriterTo].
func (b *largeBody) WriteTo(w io.Writer) (written int64, err error) {
	for len(b.rest) > 0 && err == nil {
		var n int
		n, err = w.Write(b.rest[:min(partSize, len(b.rest))])
		b.rest = b.rest[n:]
		written += int64(n)
	}
	return written, err
}

// Close implements [io.Closer].
func (b *largeBody) Close() error {
	b.onClose()
	return nil
}
