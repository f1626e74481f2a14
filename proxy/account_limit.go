package proxy

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

const (
	// maxLimitedTime limits Retry-After, because many upstreams accept requests again earlier.
	maxLimitedTime = time.Minute
	// clientsToLimitAll is how many clients must get a 429 before all clients use the backup. A computer often has two addresses,
	// one for IPv4 and one for IPv6, so two are not enough.
	clientsToLimitAll = 3
)

// accountLimit remembers which clients got a 429 because of a rate limit for the account that the gateway has at an upstream. Their
// requests go to the backup of the route. One client can provoke a 429, for example with requests that are too large, so the others
// follow only after several clients.
type accountLimit struct {
	mu      sync.Mutex
	clients []limitedClient // the last ones, at most clientsToLimitAll
}

type limitedClient struct {
	addr  netip.Addr // invalid for all clients that cannot be distinguished
	until time.Time
}

func (l *accountLimit) add(client netip.Addr, until, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clients = slices.DeleteFunc(l.clients, func(c limitedClient) bool { return c.addr == client || !now.Before(c.until) })
	if len(l.clients) == clientsToLimitAll {
		l.clients = slices.Delete(l.clients, 0, 1)
	}
	l.clients = append(l.clients, limitedClient{client, until})
}

// appliesTo reports whether requests of a client should go to a backup.
func (l *accountLimit) appliesTo(client netip.Addr, now time.Time) bool {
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

// recordAccountLimit evaluates a 429. It is only about one client, unless the route sends the same credential for all of them.
func (f *forwardCall) recordAccountLimit(c *candidate) {
	if !setsCredential(f.config.RequestHeaders) {
		return
	}
	now := f.backends.options.Now()
	if wait := min(retryAfter(&f.ex.Response.Header, now), maxLimitedTime); wait > 0 {
		c.upstream.accountLimit.add(f.ex.Client.LimitAddr, now.Add(wait), now)
	}
}

// setsCredential reports whether header rules replace the credential of the client: Authorization, or an API key such as X-API-Key.
func setsCredential(r rewrite.Rules[secret.String]) bool {
	for name := range r.Set {
		if name = string(header.AppendNormalized(nil, name)); name == "authorization" || strings.HasSuffix(name, "api-key") {
			return true
		}
	}
	return false
}
