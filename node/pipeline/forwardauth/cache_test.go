package forwardauth

import (
	"crypto/sha256"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// A stale answer is used while another request revalidates it, but only until that request times out.
// stale_if_error_s applies only after the service has failed to respond. Otherwise, a session could outlive its expiry.
func TestStaleAnswersAreUsedOnlyWhileServiceFails(t *testing.T) {
	t.Parallel()
	c := newCache(config.ForwardAuth{TTLS: 1, TimeoutMS: 5000, StaleIfErrorS: 600}, NewStore(DefaultStoreBytes))
	now := time.Now()
	var session key
	c.put(session, Answer{}, now)

	expect := func(after time.Duration, want use) {
		t.Helper()
		if _, got := c.get(session, now.Add(after)); got != want {
			t.Errorf("after %v: got %d, want %d", after, got, want)
		}
	}

	expect(500*time.Millisecond, useAnswer)
	expect(2*time.Second, revalidateAnswer)
	expect(2*time.Second, useAnswer)      // another request is asking
	expect(time.Minute, revalidateAnswer) // that takes too long

	if !c.giveUp(session, now.Add(time.Minute), true) {
		t.Error("the answer does not hold after the service has failed")
	}
	expect(time.Minute, revalidateAnswer)
	expect(time.Minute, useAnswer)
	expect(time.Hour, askService)
}

// keyFor returns the key of a request with a number.
func keyFor(c *cache, request int) key {
	return sha256.Sum256(fmt.Append(nil, c.service, "/", request))
}

// fill caches count answers, each with a header of headerBytes.
func fill(c *cache, count, headerBytes int) {
	for request := range count {
		headers := []proxy.Header{{Name: "X-Token", Value: strings.Repeat("a", headerBytes)}}
		c.put(keyFor(c, request), Answer{Headers: headers}, time.Now())
	}
}

func liveHeap() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// The test is not parallel, because it measures the heap of the whole process.
func TestStoreIsBounded(t *testing.T) {
	const maxBytes = 4 << 20

	for _, headerBytes := range []int{10, 3900} {
		before := liveHeap()
		store := NewStore(maxBytes)

		for range 16 {
			fill(newCache(config.ForwardAuth{TTLS: 60}, store), 2000, headerBytes)
		}

		if got := liveHeap() - before; got > maxBytes*11/10 || got < maxBytes/2 {
			t.Errorf("with headers of %d bytes, 16 services hold %d bytes, want about %d", headerBytes, got, maxBytes)
		}
		runtime.KeepAlive(store)
	}
}

// Otherwise, one client could take away the answers that stale_if_error_s needs on all routes.
func TestFloodOfOneServiceEvictsNoAnswersOfAnother(t *testing.T) {
	t.Parallel()
	store := NewStore(1 << 20)
	quiet := newCache(config.ForwardAuth{TTLS: 3600}, store)
	flooded := newCache(config.ForwardAuth{TTLS: 3600}, store)
	const users = 500 // a quarter of the store, but more answers than the flooded service has room for
	fill(quiet, users, 10)

	fill(flooded, 10_000, 3900)

	for user := range users {
		if _, got := quiet.get(keyFor(quiet, user), time.Now()); got != useAnswer {
			t.Fatalf("the answer for user %d is gone", user)
		}
	}
}

// Otherwise, an answer that arrives after a reload would count for the service that has replaced its own.
func TestServicesHaveDifferentKeysForOneQuestion(t *testing.T) {
	t.Parallel()
	store := NewStore(DefaultStoreBytes)
	first := &Service{answers: newCache(config.ForwardAuth{TTLS: 60}, store)}
	second := &Service{answers: newCache(config.ForwardAuth{TTLS: 60}, store)}
	question := &Question{Method: "GET", URI: "/admin"}

	if first.keyOf(question) == second.keyOf(question) {
		t.Error("both services have the same key, so each would use the other's answer")
	}
}
