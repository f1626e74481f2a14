package callers

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/claimset"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// CheckAddresses returns the error for a request from an address that an operator has blocked, or nil. See
// [clientip.CheckRelayed].
func (w *Watcher) CheckAddresses(client netip.Addr, relayedFor []netip.Addr) error {
	return clientip.CheckRelayed(client, relayedFor, w.findAddressBlock)
}

// findAddressBlock returns the error for an address that an operator has blocked, or nil.
func (w *Watcher) findAddressBlock(ip netip.Addr) error {
	block, isBlocked := w.blocks.FindAddress(ip)
	if isBlocked {
		return problem.Blocked.Because("%s is %s", block.Subject, block.Terms)
	}
	return nil
}

// CheckUser returns the error for a user whom an operator has blocked, or nil.
func (w *Watcher) CheckUser(name string) error {
	// If this user were served, the lists of usage would invite an operator to block a name that is somebody else's.
	if auth.IsImitation(name) {
		return problem.Blocked.Because("the name of the user imitates the hashed name of another")
	}

	// An operator can know the user by two names.
	for _, name := range slices.Compact([]string{name, auth.PrintableName(name)}) {
		subject := exceptions.Subject{User: name}
		if terms := w.blocks.Find(subject); terms != nil {
			return problem.Blocked.Because("%s is %s", subject, terms)
		}
	}
	return nil
}

// CheckClaims returns the error for a caller with a claim that an operator has blocked, or nil.
func (w *Watcher) CheckClaims(claims claimset.Set) error {
	block, isBlocked := w.blocks.FindClaim(claims)
	if isBlocked {
		return problem.Blocked.Because("%s is %s", block.Subject, block.Terms)
	}
	return nil
}

// CheckUsers returns the error for a caller if any user that [Caller.AddUser] has recorded is blocked by now, or nil.
func (w *Watcher) CheckUsers(c *Caller) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return w.findUserBlock(c.users)
}

// findUserBlock returns the error for the first user who is blocked by name or by a claim, or nil.
func (w *Watcher) findUserBlock(users []user) error {
	for _, u := range users {
		if err := cmp.Or(w.CheckUser(u.name), w.CheckClaims(u.claims)); err != nil {
			return err
		}
	}
	return nil
}
