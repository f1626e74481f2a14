package forwardauth

import (
	"crypto/sha256"
	"fmt"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

const (
	maxAnswers    = 4096    // in each of the two maps
	maxRemembered = 4 << 10 // bytes of the headers of an answer
)

// key is a hash of everything that the service receives.
type key [sha256.Size]byte

func (s *Service) keyOf(q *Question) key {
	hash := sha256.New()
	add := func(value []byte) { fmt.Fprintf(hash, "%d:%s", len(value), value) }
	c := &q.Client
	for _, text := range []string{q.Method, q.URI, c.Scheme, c.Host, c.Port, c.Prefix, c.Chain, c.IP.String(), c.Peer.String()} {
		add([]byte(text))
	}
	fmt.Fprintf(hash, "%d;", len(q.Identity)) // so that no header of a client looks like a part of the identity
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

// cache stores the answers of the authorization service. When the current map is full, it becomes the previous one,
// whose answers are evicted.
type cache struct {
	fresh time.Duration // how long an answer is used without calling the service
	stale time.Duration // how much longer it is valid while the service does not respond
	grace time.Duration // how much longer it is valid while another request revalidates it

	mu                sync.Mutex
	current, previous map[key]*remembered
}

type remembered struct {
	answer         Answer
	since          time.Time
	isRevalidating bool // a request is asking the service
	failed         bool // the service did not respond
}

func newCache(c config.ForwardAuth) *cache {
	return &cache{
		fresh:   time.Duration(c.TTLS) * time.Second,
		stale:   time.Duration(c.StaleIfErrorS) * time.Second,
		grace:   time.Duration(c.TimeoutMS) * time.Millisecond,
		current: map[key]*remembered{},
	}
}

// use says what to do with the answer of get.
type use int

const (
	askService       use = iota // cache miss
	useAnswer                   // cache hit
	revalidateAnswer            // this request must revalidate the answer; others use it meanwhile
)

func (c *cache) get(k key, now time.Time) (Answer, use) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.find(k)
	if r == nil {
		return Answer{}, askService
	}
	age := now.Sub(r.since)
	switch {
	case age < c.fresh:
		return r.answer, useAnswer
	case age >= c.fresh+max(c.stale, c.grace):
		return Answer{}, askService
	case r.isRevalidating && (age < c.fresh+c.grace || r.failed):
		return r.answer, useAnswer
	}
	r.isRevalidating = true
	return r.answer, revalidateAnswer
}

func (c *cache) find(k key) *remembered {
	if r := c.current[k]; r != nil {
		return r
	}
	return c.previous[k]
}

// put caches an answer if the request may pass, and deletes the old one otherwise. An answer with cookies is for one
// request only.
func (c *cache) put(k key, a Answer, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.current, k)
	delete(c.previous, k)
	if a.Denial != nil || len(a.Cookies) > 0 || a.size() > maxRemembered {
		return
	}
	if len(c.current) >= maxAnswers {
		c.previous, c.current = c.current, map[key]*remembered{}
	}
	c.current[k] = &remembered{answer: a, since: now}
}

// giveUp ends a revalidation without an answer. It reports whether the old answer is still valid.
func (c *cache) giveUp(k key, now time.Time, failed bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.find(k)
	if r == nil {
		return false
	}
	r.isRevalidating = false
	r.failed = failed
	return now.Sub(r.since) < c.fresh+c.stale
}

func (a *Answer) size() int {
	size := len(a.User.User)
	for _, h := range a.Headers {
		size += len(h.Name) + len(h.Value)
	}
	return size
}
