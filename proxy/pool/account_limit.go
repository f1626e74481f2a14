package pool

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// clientsToLimitAll is how many different clients must get a 429 before all clients avoid the upstream. Two are not
// enough, because a single computer often has both an IPv4 and an IPv6 address, and so counts as two clients.
const clientsToLimitAll = 3

// AccountLimit tracks the 429 responses of an upstream to which the gateway sends one credential for all clients, so
// that they share one rate limit. It decides which clients should use another upstream of the route for a while.
//
// A single client can provoke a 429, for example with requests that are too large. So at first only the client that got
// the 429 avoids the upstream. Once clientsToLimitAll clients have got one, all clients avoid it.
type AccountLimit struct {
	mu      sync.Mutex
	clients []limitedClient // the most recent ones, oldest first; at most clientsToLimitAll
}

type limitedClient struct {
	addr  netip.Addr // clients with an unknown address share the invalid address
	until time.Time
}

// Add records that a client got a 429, and should avoid the upstream until the given time.
func (l *AccountLimit) Add(client netip.Addr, until, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// Drop the client's previous entry and all expired ones. If the list is still full, evict the oldest.
	l.clients = slices.DeleteFunc(l.clients, func(c limitedClient) bool {
		return c.addr == client || !now.Before(c.until)
	})
	if len(l.clients) == clientsToLimitAll {
		l.clients = slices.Delete(l.clients, 0, 1)
	}

	l.clients = append(l.clients, limitedClient{addr: client, until: until})
}

// AppliesTo reports whether requests of a client should go to another upstream. They should while a 429 is in effect
// for this client, or for clientsToLimitAll different clients.
func (l *AccountLimit) AppliesTo(client netip.Addr, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	limited := 0
	for _, c := range l.clients {
		if now.Before(c.until) {
			if c.addr == client {
				return true
			}
			limited++
		}
	}
	return limited == clientsToLimitAll
}
