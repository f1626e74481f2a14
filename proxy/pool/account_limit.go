package pool

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// clientsToLimitAll is how many clients must get a 429 before all clients use another upstream. Two are not enough,
// because a single computer often has both an IPv4 and an IPv6 address.
const clientsToLimitAll = 3

// AccountLimit remembers which clients got a 429 from an upstream at which the gateway has one rate-limited account for
// all of them. Their requests go to another upstream of the route.
//
// A single client can provoke a 429, for example with requests that are too large. So the other clients only follow
// once several clients have had one.
type AccountLimit struct {
	mu      sync.Mutex
	clients []limitedClient // the most recent ones, oldest first; at most clientsToLimitAll
}

type limitedClient struct {
	addr  netip.Addr // clients with an unknown address share the invalid address
	until time.Time
}

// Add records that a client got a 429 that lasts until a given time.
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

// AppliesTo reports whether requests of a client should go to another upstream.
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
