package forwardauth

import (
	"crypto/sha256"
	"fmt"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

const (
	// maxAnswers is how many answers each of the cache's two maps holds.
	maxAnswers = 4096
	// maxAnswerBytes is the largest answer that is cached, counting its headers and its user name.
	maxAnswerBytes = 4 << 10
)

// key is a hash of everything that the service receives.
type key [sha256.Size]byte

// keyOf returns the cache key for a question.
func (s *Service) keyOf(q *Question) key {
	// Each value is prefixed with its length, so that different lists of values never give the same bytes.
	hash := sha256.New()
	add := func(value []byte) { fmt.Fprintf(hash, "%d:%s", len(value), value) }

	client := &q.Client
	for _, text := range []string{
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

// cache stores the answers of the authorization service in two generations. When the current map is full, it replaces
// the previous one, whose answers are thereby evicted.
type cache struct {
	fresh time.Duration // how long an answer is used without calling the service
	stale time.Duration // how long after fresh it may be used if the service fails
	grace time.Duration // how long after fresh it may be used while another request revalidates it

	mu       sync.Mutex // guards the maps and their entries
	current  map[key]*entry
	previous map[key]*entry
}

// entry is a cached answer.
type entry struct {
	answer         Answer
	storedAt       time.Time
	isRevalidating bool // a request is asking the service again
	failed         bool // the service gave no usable answer when it was last asked
}

func newCache(c config.ForwardAuth) *cache {
	return &cache{
		fresh:   time.Duration(c.TTLS) * time.Second,
		stale:   time.Duration(c.StaleIfErrorS) * time.Second,
		grace:   time.Duration(c.TimeoutMS) * time.Millisecond,
		current: map[key]*entry{},
	}
}

// use tells the caller of get what to do with the answer.
type use int

const (
	askService       use = iota // cache miss
	useAnswer                   // cache hit
	revalidateAnswer            // this request must revalidate the answer; others use it meanwhile
)

// get looks up an answer. After revalidateAnswer, the caller must call put or giveUp.
func (c *cache) get(k key, now time.Time) (Answer, use) {
	c.mu.Lock()
	defer c.mu.Unlock()

	cached := c.find(k)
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
	mayUseStale := age < c.fresh+c.grace || cached.failed
	if cached.isRevalidating && mayUseStale {
		return cached.answer, useAnswer
	}

	cached.isRevalidating = true
	return cached.answer, revalidateAnswer
}

// find returns the entry for a key, or nil. The caller must hold c.mu.
func (c *cache) find(k key) *entry {
	if cached := c.current[k]; cached != nil {
		return cached
	}
	return c.previous[k]
}

// put replaces the cached answer. If the new answer cannot be cached, it only deletes the old one.
func (c *cache) put(k key, answer Answer, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()

	delete(c.current, k)
	delete(c.previous, k)

	// Rejections are never cached, and an answer with cookies is for one request only.
	if answer.Denial != nil || len(answer.Cookies) > 0 || answer.size() > maxAnswerBytes {
		return
	}

	if len(c.current) >= maxAnswers {
		c.previous = c.current
		c.current = map[key]*entry{}
	}
	c.current[k] = &entry{answer: answer, storedAt: now}
}

// giveUp ends a revalidation that has produced no answer, so that another request can try. failed is true if the
// service has failed, and false if the request has stopped for another reason. It reports whether the old answer is
// still within stale_if_error_s.
func (c *cache) giveUp(k key, now time.Time, failed bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	cached := c.find(k)
	if cached == nil {
		return false
	}

	cached.isRevalidating = false
	cached.failed = failed
	return now.Sub(cached.storedAt) < c.fresh+c.stale
}

func (a *Answer) size() int {
	size := len(a.User.User)
	for _, h := range a.Headers {
		size += len(h.Name) + len(h.Value)
	}
	return size
}
