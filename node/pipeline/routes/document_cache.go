package routes

import (
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/openapi"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

const (
	// documentTTL is how long the document, or the failure to get it, is cached. Requests for documents have no rate
	// limit, so only this cache keeps them from flooding the upstream.
	documentTTL = 10 * time.Second

	// minLoadInterval is how long a reader waits before an evicted document is loaded again. Otherwise, anybody could
	// flood the upstreams by asking for two large documents in turn.
	minLoadInterval = time.Second

	// documentShare divides server.max_buffered_bytes to get the memory for cached documents.
	documentShare = 8

	// smallDocument is how many bytes a load may hold without a permit. The node plans as much for each request.
	smallDocument = 256 << 10

	// maxLargeLoads is how many larger documents a node loads at the same time. Further readers wait.
	maxLargeLoads = 4
)

// documentCache holds the OpenAPI documents of upstreams, for all routes and configurations of a node. They count
// toward server.max_buffered_bytes. If they exceed their share, the oldest are evicted, and their next reader loads
// them again.
type documentCache struct {
	now     func() time.Time
	buffers *budget.Budget
	loads   chan struct{} // has an element for each running load of a large document

	mu    sync.Mutex        // guards the fields below, and those of each loadedDocument
	kept  []*loadedDocument // the oldest first
	bytes int
}

// loader fetches and translates a document. If that exceeds maxBytes, the error wraps [proxy.ErrFetchTooLarge].
type loader func(maxBytes int) ([]byte, error)

// loadedDocument is the result of one load. Eviction resets it to the zero value, which has expired.
type loadedDocument struct {
	body   []byte
	err    error
	expiry time.Time
}

func newDocumentCache(buffers *budget.Budget, now func() time.Time) *documentCache {
	return &documentCache{now: now, buffers: buffers, loads: make(chan struct{}, maxLargeLoads)}
}

// cached returns a function that returns the previous result of load while that is cached, and otherwise calls load.
// Concurrent callers wait for the same call.
func (c *documentCache) cached(load loader) func() ([]byte, error) {
	var mu sync.Mutex // guards the variables below, and is held during a load
	last := new(loadedDocument)
	var nextLoad time.Time

	return func() ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()

		if previous := c.read(last); c.now().Before(previous.expiry) {
			return previous.body, previous.err
		}
		c.evict(last)

		time.Sleep(time.Until(nextLoad))
		body, err := c.load(load)
		nextLoad = time.Now().Add(minLoadInterval)

		last = &loadedDocument{body: body, err: err, expiry: c.now().Add(documentTTL)}
		if err == nil { // a failure takes no memory worth counting
			c.keep(last)
		}
		return body, err
	}
}

// load gets a document. Only an upstream that has begun to send a large one gets a permit, and is asked again. So
// upstreams that hang delay no other documents.
func (c *documentCache) load(load loader) ([]byte, error) {
	body, err := load(smallDocument)
	if !errors.Is(err, proxy.ErrFetchTooLarge) {
		return body, err
	}

	c.loads <- struct{}{}
	defer func() { <-c.loads }()
	return load(openapi.MaxBytes)
}

func (c *documentCache) read(doc *loadedDocument) loadedDocument {
	c.mu.Lock()
	defer c.mu.Unlock()
	return *doc
}

// keep counts a new document until it expires, and evicts the oldest ones to make room. The new one stays even if it
// alone exceeds the share, so that its readers do not each cause a load.
func (c *documentCache) keep(doc *loadedDocument) {
	c.mu.Lock()
	defer c.mu.Unlock()

	size := cap(doc.body)
	maxBytes := c.buffers.Limit().Total / documentShare
	for len(c.kept) > 0 && c.bytes+size > maxBytes {
		c.evictLocked(c.kept[0])
	}

	c.kept = append(c.kept, doc)
	c.bytes += size
	c.buffers.Force(netip.Addr{}, size) // the document belongs to no client
	time.AfterFunc(documentTTL, func() { c.evict(doc) })
}

// evict frees the memory of a document, if it is still kept.
func (c *documentCache) evict(doc *loadedDocument) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.evictLocked(doc)
}

func (c *documentCache) evictLocked(doc *loadedDocument) {
	i := slices.Index(c.kept, doc)
	if i < 0 {
		return
	}

	size := cap(doc.body)
	c.kept = slices.Delete(c.kept, i, i+1)
	c.bytes -= size
	c.buffers.Release(netip.Addr{}, size)
	*doc = loadedDocument{}
}
