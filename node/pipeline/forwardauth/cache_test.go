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
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A stale answer is used while another request revalidates it, but only until that request times out.
// stale_if_error_s applies only after the service has failed to respond. Otherwise, a session could outlive its expiry.
func TestStaleAnswersAreUsedOnlyWhileServiceFails(t *testing.T) {
	t.Parallel()
	answers := newCache(config.ForwardAuth{TTLS: 1, TimeoutMS: 5000, StaleIfErrorS: 600}, NewStore(DefaultStoreBytes))
	stored := time.Now()
	var session key
	answers.put(session, Answer{}, stored)

	expectAtAge := func(age time.Duration, want use) {
		t.Helper()
		if _, got := answers.get(session, stored.Add(age)); got != want {
			t.Errorf("after %v: got %d, want %d", age, got, want)
		}
	}

	expectAtAge(500*time.Millisecond, useAnswer)

	// After ttl_s, the first request revalidates the answer, and the next one uses it meanwhile.
	expectAtAge(2*time.Second, revalidateAnswer)
	expectAtAge(2*time.Second, useAnswer)

	// After timeout_ms without a result, the next request must ask itself.
	expectAtAge(time.Minute, revalidateAnswer)

	// That fails, so the answer holds for stale_if_error_s, while one request at a time tries again.
	const hasServiceFailed = true
	if !answers.giveUp(session, stored.Add(time.Minute), hasServiceFailed) {
		t.Error("the answer does not hold after the service has failed")
	}
	expectAtAge(time.Minute, revalidateAnswer)
	expectAtAge(time.Minute, useAnswer)

	expectAtAge(time.Hour, askService) // beyond the 600 s of stale_if_error_s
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

// All services of a node share one store. An answer counts as 482 bytes plus its header's value, so their 32,000
// answers exceed the store with small headers and with large ones. The heap may differ a little from that estimate. The
// test is not parallel, because it measures the heap of the whole process.
func TestStoreIsBounded(t *testing.T) {
	const (
		maxBytes          = 4 << 20
		services          = 16
		answersPerService = 2000
	)

	for _, headerBytes := range []int{10, 3900} {
		before := testutil.LiveHeap()
		store := NewStore(maxBytes)

		for range services {
			fill(newCache(config.ForwardAuth{TTLS: 60}, store), answersPerService, headerBytes)
		}

		// A full store has maxBytes. A tenth more is slack, and the lower bound only shows that it keeps answers.
		if got := testutil.LiveHeap() - before; got > maxBytes*11/10 || got < maxBytes/2 {
			t.Errorf("with headers of %d bytes, the store has %d bytes, want about %d", headerBytes, got, maxBytes)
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

	// This is 40 times what the store holds. The store must evict from the service with the most bytes, and not from
	// the one with the most answers.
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
