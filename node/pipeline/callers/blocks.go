package callers

import (
	"net/netip"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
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
		user := exceptions.Subject{User: name}
		if terms := w.blocks.Find(user); terms != nil {
			return problem.Blocked.Because("%s is %s", user, terms)
		}
	}
	return nil
}
