package pool

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// clientsToLimitAll is how many clients must get a 429 before all clients use another upstream. A computer often has two
// addresses, one for IPv4 and one for IPv6, so two are not enough.
const clientsToLimitAll = 3

// AccountLimit remembers which clients got a 429 because of a rate limit for the account that the gateway has at an
// upstream. Their requests go to another upstream of the route. One client can provoke a 429, for example with requests
// that are too large, so the others follow only after several clients.
type AccountLimit struct {
	mu      sync.Mutex
	clients []limitedClient // the last ones, at most clientsToLimitAll
}

type limitedClient struct {
	addr  netip.Addr // invalid for all clients that cannot be distinguished
	until time.Time
}

// Add records that a client got a 429 that lasts until a given time.
func (l *AccountLimit) Add(client netip.Addr, until, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clients = slices.DeleteFunc(l.clients, func(c limitedClient) bool { return c.addr == client || !now.Before(c.until) })
	if len(l.clients) == clientsToLimitAll {
		l.clients = slices.Delete(l.clients, 0, 1)
	}
	l.clients = append(l.clients, limitedClient{client, until})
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
