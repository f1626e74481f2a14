package pipeline

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"sync"

	"github.com/go-api-gateway-pro/gateway/internal/membudget"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// firstBuffer is how much memory a large body gets at first, in bytes. The buffer grows with what arrives, so that an announced size
// alone uses nothing.
const firstBuffer = 64 << 10

// fieldSize is how much memory fasthttp needs for a field of a form, in bytes. A client can send one in two bytes.
const fieldSize = 150

// memoryShare is the part of a budget that one request uses.
type memoryShare struct {
	budget   *membudget.Budget
	client   netip.Addr
	bytes    int
	refusals *serverRefusals
}

func (m *memoryShare) reserve(n int) error {
	if !m.budget.Reserve(m.client, n) {
		return m.refusals.noMemory
	}
	m.bytes += n
	return nil
}

func (m *memoryShare) release() { m.budget.Release(m.client, m.bytes) }

// clientBody is the request body as functions see it. A large one is only read if a function asks for it, and then completely, so that
// it can be forwarded unchanged.
type clientBody struct {
	call   *middlewareCall
	source *requestBody // nil: the body is small, and in data

	data     []byte
	reserved int // bytes of memory
	isRead   bool
	err      error
	pos      int // in data

	mu        sync.Mutex // held while the client sends
	isStopped bool
}

// Read implements [io.Reader].
func (b *clientBody) Read(p []byte) (int, error) {
	if err := b.readOnce(); err != nil {
		return 0, err
	}
	if b.pos == len(b.data) {
		return 0, io.EOF
	}
	n := copy(p, b.data[b.pos:])
	b.pos += n
	return n, nil
}

// WriteTo implements [io.WriterTo], which c.Body uses. It begins at the start, also if a function has read a part before. Otherwise, a
// signature could be that of the rest only.
func (b *clientBody) WriteTo(w io.Writer) (int64, error) {
	if err := b.readOnce(); err != nil {
		return 0, err
	}
	n, err := w.Write(b.data)
	return int64(n), err
}

func (b *clientBody) readOnce() error {
	if !b.isRead {
		b.isRead, b.err = true, b.readAll()
	}
	return b.err
}

// readAll counts each byte twice, because fasthttp makes a copy.
func (b *clientBody) readAll() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isStopped {
		return errStopped
	}
	if 2*b.source.size > b.call.memory.budget.PerClient() {
		return b.call.memory.refusals.bodyAboveMemory
	}
	defer b.call.timeLimit.pause()()
	for {
		if len(b.data) == cap(b.data) {
			more := max(cap(b.data), firstBuffer)
			if err := b.reserve(2 * more); err != nil {
				return err
			}
			b.data = append(make([]byte, 0, cap(b.data)+more), b.data...)
		}
		n, err := b.source.Read(b.data[len(b.data):cap(b.data)])
		b.data = b.data[:len(b.data)+n]
		if errors.Is(err, io.EOF) {
			return b.reserveFields()
		}
		if err != nil {
			return err
		}
	}
}

// reserveFields reserves memory for the fields of a form, which fasthttp parses when a function reads one.
func (b *clientBody) reserveFields() error {
	const form = "application/x-www-form-urlencoded"
	if contentType := b.source.header.ContentType(); len(contentType) < len(form) || !strings.EqualFold(string(contentType[:len(form)]), form) {
		return nil
	}
	return b.reserve(fieldSize * bytes.Count(b.data, []byte("&")))
}

func (b *clientBody) reserve(n int) error {
	if b.reserved += n; b.reserved > b.call.memory.budget.PerClient() {
		return b.call.memory.refusals.bodyAboveMemory
	}
	return b.call.memory.reserve(n)
}

// stop ends a Read in progress, and all later ones.
func (b *clientBody) stop() {
	if b.source == nil {
		return
	}
	if !b.mu.TryLock() {
		b.source.Stop()
		b.mu.Lock()
	}
	b.isStopped = true
	b.mu.Unlock()
}

// upstreamBody is a streamed response as functions see it. What they read stays in memory, so that is limited. The rest flows to the
// client.
type upstreamBody struct {
	call *middlewareCall

	mu        sync.Mutex // held while the upstream sends
	source    io.ReadCloser
	isLimited bool // the functions are running
	err       error
}

// Read implements [io.Reader].
func (b *upstreamBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.source == nil {
		return 0, errStopped
	}
	n, err := b.source.Read(p)
	if b.isLimited && b.err == nil {
		// After an error, fasthttp makes its text the body. The client must not get that with the status of the upstream.
		switch {
		case err == nil, errors.Is(err, io.EOF):
			b.err = b.call.memory.reserve(n)
		case errors.Is(err, context.Canceled):
			b.err = err
		default:
			b.err = fmt.Errorf("%w: %w", problem.UpstreamFailed, err)
		}
	}
	if b.err != nil {
		return 0, b.err
	}
	return n, err
}

// Close implements [io.Closer].
func (b *upstreamBody) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.source == nil {
		return nil
	}
	source := b.source
	b.source = nil
	return source.Close()
}

// flow ends the limit after the last function. It returns the body itself.
func (b *upstreamBody) flow() io.ReadCloser {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isLimited = false
	return b.source
}
