package pool

import (
	"net/netip"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

const (
	// failureTTL is how long a client's failure is remembered, unless breaker.open_ms is longer.
	failureTTL = 10 * time.Second

	// maxFailedClients bounds the memory of a backend. Further clients evict the oldest ones.
	maxFailedClients = 1024
)

// failedClients is the set of clients that a backend has recently failed and not served since. Clients with an unknown
// address count as one. It is not safe for concurrent use.
type failedClients struct {
	openFor func() time.Duration                       // returns breaker.open_ms
	clients *simplelru.LRU[netip.Addr, *clientFailure] // in the order of their first failures
}

// clientFailure is the first request that a backend has failed to serve to a client.
type clientFailure struct {
	at     time.Time
	target uint64 // see [Request.Target]
	// isGeneral means that a second URL has failed too, so the cause is more than one broken endpoint.
	isGeneral bool
}

func newFailedClients(openFor func() time.Duration) failedClients {
	clients, _ := simplelru.NewLRU[netip.Addr, *clientFailure](maxFailedClients, nil) // fails only for a size below 1
	return failedClients{openFor: openFor, clients: clients}
}

// add records a failed request, and reports whether its client is new to the set.
func (f *failedClients) add(r Request, now time.Time) (isNew bool) {
	f.expire(now)

	failure, isKnown := f.clients.Peek(r.Client)
	if !isKnown {
		f.clients.Add(r.Client, &clientFailure{at: now, target: r.Target})
		return true
	}

	if failure.target != r.Target {
		failure.isGeneral = true
	}
	return false
}

func (f *failedClients) remove(client netip.Addr) { f.clients.Remove(client) }

// wouldFail reports whether r is expected to fail, because its client has failed with the same URL or with two URLs.
func (f *failedClients) wouldFail(r Request, now time.Time) bool {
	f.expire(now)

	failure, isKnown := f.clients.Peek(r.Client)
	return isKnown && (failure.isGeneral || failure.target == r.Target)
}

func (f *failedClients) count(now time.Time) int {
	f.expire(now)
	return f.clients.Len()
}

func (f *failedClients) expire(now time.Time) {
	ttl := max(failureTTL, f.openFor())
	for {
		_, oldest, ok := f.clients.GetOldest()
		if !ok || now.Sub(oldest.at) < ttl {
			return
		}
		f.clients.RemoveOldest()
	}
}
