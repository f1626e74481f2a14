package acme

import (
	"context"
	"encoding/json"
	"fmt"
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

	// writeLockTime is when the lock expires if its node has crashed. It covers one read and one write.
	writeLockTime = 2 * storeTimeout
	// writeLockPause is the time between two attempts to get the lock.
	writeLockPause = 50 * time.Millisecond
)

// tokens shares the tokens of challenges between the nodes. It is safe for concurrent use.
//
// Anybody can send challenges for any name, and no limit applies to them. A node cannot refuse the names that it does
// not know either, because another node may have a newer configuration. So the tokens of all domains are one value in
// the store, and all challenges that are waiting share one read of it. With a read for each challenge, a flood would
// take all connections to Redis, and the node would fall back to local limits.
type tokens struct {
	store   *store
	writing chan struct{} // holds a value during put, so that only one order of a node competes for the lock
	reading chan struct{} // holds a value during a read and its pause

	mu       sync.Mutex
	nextRead *sharedRead // has not begun yet; nil if no challenge waits for one
}

// storedToken is the token of a domain's latest challenge.
type storedToken struct {
	Token    string    `json:"token"`
	StoredAt time.Time `json:"stored_at"`
}

// sharedRead is one read of the tokens.
type sharedRead struct {
	done     chan struct{} // closed when the other fields are set
	byDomain map[string]storedToken
	err      error
}

func newTokens(s *store) *tokens {
	return &tokens{store: s, writing: make(chan struct{}, 1), reading: make(chan struct{}, 1)}
}

// put lets all nodes answer a challenge for the domain.
func (t *tokens) put(ctx context.Context, domain, token string) error {
	t.writing <- struct{}{}
	defer func() { <-t.writing }()

	// Other nodes can order certificates for other domains at the same time.
	if err := t.waitForLock(ctx); err != nil {
		return err
	}
	defer t.store.unlock(tokensName)

	byDomain, err := t.load(ctx)
	if err != nil {
		return err
	}
	maps.DeleteFunc(byDomain, func(_ string, old storedToken) bool { return time.Since(old.StoredAt) > tokenTime })
	byDomain[domain] = storedToken{Token: token, StoredAt: time.Now()}

	text, err := json.Marshal(byDomain)
	if err != nil {
		return err
	}
	return t.store.put(ctx, tokensName, text)
}

// waitForLock takes the lock of the tokens.
func (t *tokens) waitForLock(ctx context.Context) error {
	for {
		hasLock, err := t.store.lock(ctx, tokensName, writeLockTime)
		if hasLock || err != nil {
			return err
		}
		if !deadline.Sleep(ctx, writeLockPause) {
			return fmt.Errorf("cannot lock the certificate store: %w", ctx.Err())
		}
	}
}

// get returns the token of the latest challenge for a domain. It waits for the next read, because one that has already
// begun can miss a token that was stored meanwhile.
func (t *tokens) get(ctx context.Context, domain string) (string, error) {
	t.mu.Lock()
	isFirst := t.nextRead == nil
	if isFirst {
		t.nextRead = &sharedRead{done: make(chan struct{})}
	}
	read := t.nextRead
	t.mu.Unlock()

	if isFirst {
		t.runRead(context.WithoutCancel(ctx), read) // the others need it even if this client leaves
	}
	<-read.done

	if read.err != nil {
		return "", read.err
	}
	stored, isExpected := read.byDomain[domain]
	if !isExpected {
		return "", fmt.Errorf("no challenge is expected for %q", domain)
	}
	return stored.Token, nil
}

// runRead waits for the previous read and for readPause, and then reads the tokens.
func (t *tokens) runRead(ctx context.Context, read *sharedRead) {
	t.reading <- struct{}{}
	defer func() { <-t.reading }()
	time.Sleep(readPause)

	t.mu.Lock()
	t.nextRead = nil
	t.mu.Unlock()

	read.byDomain, read.err = t.load(ctx)
	close(read.done)
}

// load returns the tokens in the store, by domain. A value that is missing or damaged has none, and put replaces it.
func (t *tokens) load(ctx context.Context) (map[string]storedToken, error) {
	text, err := t.store.get(ctx, tokensName)
	if err != nil {
		return nil, err
	}

	var byDomain map[string]storedToken
	if json.Unmarshal(text, &byDomain) != nil || byDomain == nil {
		return map[string]storedToken{}, nil
	}
	return byDomain, nil
}
