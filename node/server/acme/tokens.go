package acme

import (
	"context"
	"encoding/json"
	"maps"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

const (
	// tokensName is the name of the value with all tokens in the store, and of its lock. No domain has a space.
	tokensName = "challenge tokens"
	// tokenTime is how long a token is kept at least. It is far longer than an order, because clocks can differ.
	tokenTime = time.Hour

	// readPause is the pause before each read for a challenge. So a node makes at most ten of them a second.
	readPause = 100 * time.Millisecond
	// readTimeout is how long a challenge waits for a read. It may be meant for an upstream, which must get it in time
	// even if Redis hangs.
	readTimeout = 3 * time.Second

	// restoreInterval is how often an order checks that the store still has its token.
	restoreInterval = time.Second

	// writeLockTime is when the lock expires if its node has crashed. It covers one read and one write.
	writeLockTime = 2 * storeTimeout
)

// tokens shares the tokens of challenges between the nodes. It is safe for concurrent use.
//
// Anybody can send challenges for any name, and no limit applies to them. A node cannot refuse the names that it does
// not know either, because another node may have a newer configuration. So the tokens of all domains are one value in
// the store, and all challenges that are waiting share one read of it. With a read for each challenge, a flood would
// take all connections to Redis, and the node would fall back to local limits.
type tokens struct {
	store   *store
	writing semaphore // of 1, so that only one order of a node competes for the lock
	reading semaphore // of 1; held during a read and its pause

	mu       sync.Mutex
	nextRead *sharedRead // has not begun yet; nil if no challenge waits for one
}

// storedToken is the token of a domain's latest challenge.
type storedToken struct {
	Token string `json:"token"`
	// Thumbprint identifies the account of the order. If it is empty, the order has the account of the reader.
	Thumbprint string    `json:"thumbprint"`
	StoredAt   time.Time `json:"stored_at"`
}

// sharedRead is one read of the tokens.
type sharedRead struct {
	done     chan struct{} // closed when the other fields are set
	byDomain map[string]storedToken
	err      error
}

func newTokens(s *store) *tokens {
	return &tokens{store: s, writing: make(semaphore, 1), reading: make(semaphore, 1)}
}

// keep is like put, but also restores the token if the store loses it, until the caller calls stop.
func (t *tokens) keep(ctx context.Context, domain string, token storedToken) (stop func(), err error) {
	if err := t.put(ctx, domain, token); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(ctx)
	var restoring sync.WaitGroup
	restoring.Go(func() {
		for deadline.Sleep(ctx, restoreInterval) {
			// A newer token is from a node that has taken over the domain.
			if byDomain, err := t.load(ctx); err == nil && byDomain[domain].StoredAt.Before(token.StoredAt) {
				_ = t.put(ctx, domain, token) // the next round tries again
			}
		}
	})

	return func() {
		cancel()
		restoring.Wait()
	}, nil
}

// put lets all nodes answer a challenge for the domain.
func (t *tokens) put(ctx context.Context, domain string, token storedToken) error {
	if err := t.writing.acquire(ctx); err != nil {
		return err
	}
	defer t.writing.release()

	// Other nodes can order certificates for other domains at the same time.
	lock := t.store.newLock(tokensName, writeLockTime)
	if err := lock.wait(ctx); err != nil {
		return err
	}
	defer lock.release()

	byDomain, err := t.load(ctx)
	if err != nil {
		return err
	}
	maps.DeleteFunc(byDomain, func(_ string, old storedToken) bool { return time.Since(old.StoredAt) > tokenTime })
	byDomain[domain] = token

	text, err := json.Marshal(byDomain)
	if err != nil {
		return err
	}
	return t.store.put(ctx, tokensName, text)
}

// get returns the token of the latest challenge of each domain. The caller must not change the map. It waits for the
// next read, because one that has already begun can miss a token that was stored meanwhile.
func (t *tokens) get(ctx context.Context) (map[string]storedToken, error) {
	t.mu.Lock()
	if t.nextRead == nil {
		t.nextRead = &sharedRead{done: make(chan struct{})}
		go t.runRead(t.nextRead)
	}
	read := t.nextRead
	t.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()

	select {
	case <-read.done:
		return read.byDomain, read.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// runRead waits for the previous read and for readPause, and then reads the tokens.
func (t *tokens) runRead(read *sharedRead) {
	ctx := context.Background() // the other challenges need the read even if the first client leaves

	_ = t.reading.acquire(ctx) // cannot fail
	defer t.reading.release()
	time.Sleep(readPause)

	t.mu.Lock()
	t.nextRead = nil
	t.mu.Unlock()

	read.byDomain, read.err = t.load(ctx)
	close(read.done)
}

// load returns the tokens in the store, by domain. A value that is missing or damaged has none, and put replaces it.
func (t *tokens) load(ctx context.Context) (map[string]storedToken, error) {
	text, err := t.store.peek(ctx, tokensName)
	if err != nil {
		return nil, err
	}

	var byDomain map[string]storedToken
	if json.Unmarshal(text, &byDomain) != nil || byDomain == nil {
		return map[string]storedToken{}, nil
	}
	return byDomain, nil
}
