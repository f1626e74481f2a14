package forwardauth

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/fairmap"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

const (
	// DefaultStoreBytes is the size of a [Store] on a node without a memory limit.
	DefaultStoreBytes = 32 << 20
	// maxAnswerBytes is the memory of the largest answer that is cached, see [Answer.size].
	maxAnswerBytes = 8 << 10
)

// Store holds the cached answers of all services of a node, so that their memory does not grow with the number of
// services or reloads. It evicts from the service that holds the most memory, so a client that floods one service
// cannot take another one's share. It is safe for concurrent use.
type Store struct {
	maxBytes int
	services atomic.Int64 // how many services have used the store

	mu      sync.Mutex // guards the fields below, and the entries
	entries *fairmap.Map[*entry]
	bytes   int
}

// NewStore returns an empty store for answers of about maxBytes in total.
func NewStore(maxBytes int) *Store {
	return &Store{maxBytes: maxBytes, entries: fairmap.New[*entry]()}
}

// Clear removes all answers. Call it after a reload, because the new services cannot use the answers of the old ones.
func (s *Store) Clear() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.entries = fairmap.New[*entry]()
	s.bytes = 0
}

// replace stores an entry for a service, and evicts others until the store fits its memory. If next is nil, it only
// deletes the old entry.
func (s *Store) replace(service string, k key, next *entry) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if old := s.entries.Get(k[:]); old != nil {
		s.entries.Delete(string(k[:]))
		s.bytes -= old.answer.size()
	}
	if next == nil {
		return
	}

	s.entries.AddWeighted(service, string(k[:]), next, next.answer.size())
	s.bytes += next.answer.size()

	for s.bytes > s.maxBytes {
		evicted, _ := s.entries.Evict(func(*entry) fairmap.Worth { return fairmap.Useful }) // none is pinned
		s.bytes -= evicted.answer.size()
	}
}

// key is a hash of the service's ID and of everything that the service receives.
type key [sha256.Size]byte

// keyOf returns the cache key for a question.
func (s *Service) keyOf(q *Question) key {
	// Each value is prefixed with its length, so that different lists of values never give the same bytes.
	hash := sha256.New()
	add := func(value []byte) { fmt.Fprintf(hash, "%d:%s", len(value), value) }

	client := &q.Client
	for _, text := range []string{
		s.answers.service, // one service's answer must never count for another
		q.Method, q.URI,
		client.Scheme, client.Host, client.Port, client.Prefix,
		client.Chain, client.IP.String(), client.Peer.String(),
	} {
		add([]byte(text))
	}

	// Write the number of identity headers first. Otherwise, a header from the client, which follows below, could give
	// the same bytes as an identity header.
	fmt.Fprintf(hash, "%d;", len(q.Identity))
	for _, h := range q.Identity {
		add([]byte(h.Name))
		add([]byte(h.Value))
	}

	for _, name := range s.config.RequestHeaders {
		add([]byte(name))
		for _, value := range q.Header.PeekAll(name) {
			add(value)
		}
	}
	return key(hash.Sum(nil))
}

// cache decides how long the answers of one service are used.
type cache struct {
	fresh time.Duration // how long an answer is used without calling the service
	stale time.Duration // how long after fresh it may be used if the service fails
	grace time.Duration // how long after fresh it may be used while another request revalidates it

	store   *Store
	service string // the ID of the service in store

	// isServiceDown means that the service has not answered anybody since its last failure. An entry's own failure
	// counts only for that long.
	isServiceDown atomic.Bool
}

// entry is a cached answer.
type entry struct {
	fairmap.Node[*entry]

	answer         Answer
	storedAt       time.Time
	isRevalidating bool // a request is asking the service again
	failed         bool // the service gave no usable answer when it was last asked
}

func newCache(c config.ForwardAuth, store *Store) *cache {
	return &cache{
		fresh:   time.Duration(c.TTLS) * time.Second,
		stale:   time.Duration(c.StaleIfErrorS) * time.Second,
		grace:   time.Duration(c.TimeoutMS) * time.Millisecond,
		store:   store,
		service: strconv.FormatInt(store.services.Add(1), 10),
	}
}

// use tells the caller of get what to do with the answer.
type use int

const (
	askService       use = iota // cache miss
	useAnswer                   // cache hit
	revalidateAnswer            // this request must revalidate the answer; others use it meanwhile
)

// get looks up an answer. After revalidateAnswer, the caller must call put, delete or giveUp.
func (c *cache) get(k key, now time.Time) (Answer, use) {
	c.store.mu.Lock()
	defer c.store.mu.Unlock()

	cached := c.store.entries.Use(k[:])
	if cached == nil {
		return Answer{}, askService
	}

	age := now.Sub(cached.storedAt)
	if age < c.fresh {
		return cached.answer, useAnswer
	}
	if age >= c.fresh+max(c.stale, c.grace) {
		return Answer{}, askService
	}

	// The answer is stale. If another request is already revalidating it, use it during the grace period. After that
	// period, use it only if the service failed when it was last asked.
	mayUseStale := age < c.fresh+c.grace || (cached.failed && c.isServiceDown.Load())
	if cached.isRevalidating && mayUseStale {
		return cached.answer, useAnswer
	}

	cached.isRevalidating = true
	return cached.answer, revalidateAnswer
}

// put replaces the cached answer. If the new answer cannot be cached, it only deletes the old one.
func (c *cache) put(k key, answer Answer, now time.Time) {
	// Rejections are never cached, and an answer with cookies is for one request only.
	if answer.Denial != nil || len(answer.Cookies) > 0 || answer.size() > maxAnswerBytes {
		c.delete(k)
		return
	}

	c.isServiceDown.Store(false)
	c.store.replace(c.service, k, &entry{answer: answer, storedAt: now})
}

// delete removes the cached answer, because the service has given another one. So the service is not down.
func (c *cache) delete(k key) {
	c.isServiceDown.Store(false)
	c.store.replace(c.service, k, nil)
}

// giveUp ends a revalidation that has produced no answer, so that another request can try. failed is true if the
// service has failed, and false if the request has stopped for another reason. It reports whether the old answer is
// still within stale_if_error_s.
func (c *cache) giveUp(k key, now time.Time, failed bool) bool {
	if failed {
		c.isServiceDown.Store(true)
	}

	c.store.mu.Lock()
	defer c.store.mu.Unlock()

	cached := c.store.entries.Use(k[:])
	if cached == nil {
		return false
	}

	cached.isRevalidating = false
	cached.failed = failed
	return now.Sub(cached.storedAt) < c.fresh+c.stale
}

// size returns about how many bytes an answer needs in a [Store]. TestStoreIsBounded compares the sum with the heap.
func (a *Answer) size() int {
	const (
		entryBytes  = 450 // the entry, its key, and its place in the map
		headerBytes = 32  // two strings; the name belongs to the configuration
	)

	size := entryBytes + a.User.Size()
	for _, h := range a.Headers {
		size += headerBytes + len(h.Value)
	}
	return size
}
