package pool

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// othersSuccessTTL is how long the successes of other clients show that a backend works.
const othersSuccessTTL = 10 * time.Second

// clientResults keeps one client from opening the circuit breaker for all. A client can choose requests that
// always time out or get a 503. So while others succeed, only the first of its failures in a row counts. Two
// addresses are treated as one client, because a computer usually has one for IPv4 and one for IPv6.
type clientResults struct {
	mu     sync.Mutex
	failed [2]netip.Addr // the last two clients with failures, newest first
	// succeeded are the clients whose last result was a success, newest last. It is longer than failed, so that the
	// failing clients cannot evict all others.
	succeeded []clientSuccess
	// othersRejected is when the breaker last rejected a client that is not in failed. It is zero if such a client has
	// sent a request since.
	othersRejected time.Time
	successes      atomic.Uint64 // of all clients
}

type clientSuccess struct {
	client netip.Addr
	at     time.Time
}

// add records a result. It returns how the result counts for the breaker. Clients with an invalid address cannot
// be distinguished, so all their failures count.
func (c *clientResults) add(client netip.Addr, r breaker.Result, now time.Time) breaker.Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r == breaker.Success {
		c.successes.Add(1)
	}
	if r == breaker.Neutral || !client.IsValid() {
		return r
	}
	isRepeated := c.hasFailedLocked(client)
	if !isRepeated {
		c.othersRejected = time.Time{}
	}
	c.succeeded = slices.DeleteFunc(c.succeeded, func(s clientSuccess) bool {
		return s.client == client || now.Sub(s.at) >= othersSuccessTTL
	})
	if r == breaker.Success {
		if len(c.succeeded) > len(c.failed) {
			c.succeeded = slices.Delete(c.succeeded, 0, 1)
		}
		c.succeeded = append(c.succeeded, clientSuccess{client, now})
		return r
	}
	if !isRepeated {
		c.failed = [...]netip.Addr{client, c.failed[0]}
	}
	if isRepeated && len(c.succeeded) > 0 {
		return breaker.Neutral
	}
	return r
}

func (c *clientResults) hasFailedLocked(client netip.Addr) bool {
	return slices.Contains(c.failed[:], client)
}

// reject records that the breaker has rejected a client.
func (c *clientResults) reject(client netip.Addr, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.hasFailedLocked(client) {
		c.othersRejected = now
	}
}

// mustYield reports whether another client should send the next probe, because a request of this client has failed.
// Otherwise a client with many failing requests would send all probes and keep the breaker open.
func (c *clientResults) mustYield(client netip.Addr, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return client.IsValid() && c.hasFailedLocked(client) && now.Sub(c.othersRejected) < othersSuccessTTL
}
