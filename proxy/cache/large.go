package cache

import (
	"io"
	"net/netip"
	"sync"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/membudget"
)

const (
	// maxWhole is the largest body that is written at once. Each write has a time limit, which slow clients would miss with a larger one.
	maxWhole = 64 << 10
	// partSize is how much of a larger body is written at once.
	partSize = 32 << 10
)

// largeBodies limits the memory for large bodies that are being sent. A slow client keeps one in memory, even after the store has removed it.
type largeBodies struct {
	memory *membudget.Budget

	mu      sync.Mutex
	entries map[*entry]*sentEntry
}

// sentEntry is an entry that clients receive now.
type sentEntry struct {
	clients  int
	first    netip.Addr // who has reserved the memory
	reserved int        // bytes; 0 if there was too little, but the upstream fails
}

// canSend reports whether there is memory to send the body of an entry. The body counts once, however many clients receive it.
func (l *largeBodies) canSend(e *entry, client netip.Addr) bool {
	if len(e.body) <= maxWhole {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.entries[e] != nil {
		return true
	}
	hasMemory := l.memory.Reserve(client, e.size)
	if hasMemory {
		l.memory.Release(client, e.size)
	}
	return hasMemory
}

// send makes body, which is a part of e, that of a response.
func (l *largeBodies) send(e *entry, body []byte, req *Request, resp *fasthttp.Response) {
	if len(e.body) <= maxWhole {
		resp.SetBodyRaw(body)
		return
	}
	if len(body) <= maxWhole {
		resp.SetBody(body) // a copy, because a small range would keep the whole body in memory
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	sent := l.entries[e]
	if sent == nil {
		sent = &sentEntry{first: req.Client}
		if l.memory.Reserve(req.Client, e.size) {
			sent.reserved = e.size
		}
		l.entries[e] = sent
	}
	sent.clients++
	req.setBodyStream(resp, &largeBody{rest: body, onClose: sync.OnceFunc(func() { l.remove(e) })}, len(body))
}

func (l *largeBodies) remove(e *entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	sent := l.entries[e]
	if sent.clients--; sent.clients == 0 {
		l.memory.Release(sent.first, sent.reserved)
		delete(l.entries, e)
	}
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
