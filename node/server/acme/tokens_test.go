package acme

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
)

// distant is a store whose replies take a millisecond. It counts the reads.
type distant struct {
	*memory

	reads atomic.Int64
}

func (d *distant) Get(ctx context.Context, name string) ([]byte, error) {
	d.reads.Add(1)
	value, err := d.memory.Get(ctx, name)
	time.Sleep(time.Millisecond)
	return value, err
}

// newNode returns the tokens of one more node that uses this store.
func (d *distant) newNode() *tokens { return newTokens(&store{values: d, locks: d}) }

func mustPut(t *testing.T, node *tokens, domain, token string) {
	t.Helper()
	if err := node.put(t.Context(), domain, storedToken{Token: token, StoredAt: time.Now()}); err != nil {
		t.Error(err)
	}
}

func expectToken(t *testing.T, node *tokens, domain, want string) {
	t.Helper()
	byDomain, err := node.get(t.Context())
	if got := byDomain[domain].Token; got != want {
		t.Errorf("%s: got the token %q and the error %v, want %q", domain, got, err, want)
	}
}

func TestFloodOfChallengesCostsTenReadsASecond(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shared := &distant{memory: newMemory()}
		mustPut(t, shared.newNode(), domain, "one")
		node := shared.newNode()
		before := shared.reads.Load()

		// For a second, each 100 µs brings a challenge for a made-up name. The real one is among them.
		var challenges sync.WaitGroup
		for i := range 10_000 {
			challenges.Go(func() { expectToken(t, node, fmt.Sprint(i, ".example.com"), "") })
			if i == 5000 {
				challenges.Go(func() { expectToken(t, node, domain, "one") })
			}
			time.Sleep(100 * time.Microsecond)
		}
		challenges.Wait()

		if got := shared.reads.Load() - before; got != 10 {
			t.Errorf("got %d reads, want 10", got)
		}
	})
}

// A certificate authority can send its challenge at once, and does not repeat one that has failed.
func TestChallengeDoesNotShareAnEarlierRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shared := &distant{memory: newMemory()}
		node := shared.newNode()
		go expectToken(t, node, domain, "")
		time.Sleep(readPause + time.Millisecond/2) // the empty reply is on its way

		nearbyNode := newTokens(&store{values: shared.memory, locks: shared})
		mustPut(t, nearbyNode, domain, "one")

		expectToken(t, node, domain, "one")
	})
}

func TestSimultaneousOrdersKeepAllTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shared := &distant{memory: newMemory()}
		nodes := []*tokens{shared.newNode(), shared.newNode(), shared.newNode()}

		var orders sync.WaitGroup
		for i := range 30 {
			orders.Go(func() { mustPut(t, nodes[i%3], fmt.Sprint(i, ".example.com"), fmt.Sprint("token ", i)) })
		}
		orders.Wait()

		for i := range 30 {
			expectToken(t, nodes[0], fmt.Sprint(i, ".example.com"), fmt.Sprint("token ", i))
		}
	})
}

// Otherwise, the value that every challenge reads would keep each domain that was ever configured.
func TestNextOrderDeletesOldTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := (&distant{memory: newMemory()}).newNode()
		mustPut(t, node, "old.example.com", "one")

		time.Sleep(2 * time.Hour)
		mustPut(t, node, domain, "two")

		expectToken(t, node, "old.example.com", "")
	})
}

func TestDamagedTokensAreReplaced(t *testing.T) {
	t.Parallel()
	for _, damaged := range []string{"no JSON", "null"} {
		synctest.Test(t, func(t *testing.T) {
			node := (&distant{memory: newMemory()}).newNode()
			if err := node.store.put(t.Context(), tokensName, []byte(damaged)); err != nil {
				t.Fatal(err)
			}

			mustPut(t, node, domain, "one")

			expectToken(t, node, domain, "one")
		})
	}
}

// During a rotation, the nodes encrypt with different keys. If a reader encrypted the tokens again, it could overwrite
// one that another node has just added.
func TestChallengeWritesNothingDuringAKeyRotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shared := newMemory()
		writer := &store{values: sealed.Store{Values: shared, Keyring: newKeyring(t, "old", "new")}, locks: shared}
		reader := &store{values: sealed.Store{Values: shared, Keyring: newKeyring(t, "new", "old")}}
		mustPut(t, newTokens(writer), domain, "one")
		before := shared.values[writer.fullName(tokensName)]

		expectToken(t, newTokens(reader), domain, "one")

		if !bytes.Equal(shared.values[writer.fullName(tokensName)], before) {
			t.Error("the reader has written the tokens")
		}
	})
}

// The request may be a challenge for an upstream, and Let's Encrypt waits for ten seconds.
func TestChallengeWaitsOnlyBrieflyForARedisThatHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()

		expectToken(t, newTokens(&store{values: hanging{newMemory()}}), domain, "")

		if got := time.Since(start); got != 3*time.Second {
			t.Errorf("the challenge has waited for %v, want 3s", got)
		}
		time.Sleep(storeTimeout) // the read ends
	})
}
