package admin

import (
	"hash/maphash"
	"net/netip"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// failureDelay is the time between a failed attempt and the next token check for the same address.
const failureDelay = 50 * time.Millisecond

// loginThrottle slows down brute-force attacks on the admin token. After a wrong token, the next token from the same
// address waits for failureDelay before it is checked.
//
// An operator can share an address with the attacker, who can keep its queue full. So a valid token of at least
// [config.StrongTokenLength] skips the queue. A shorter one does so only on a connection that has sent it before.
// Otherwise, the quick response would reveal it to an attacker who tries tokens without waiting for the slow ones.
type loginThrottle struct {
	seed  maphash.Seed
	locks [256]chan struct{} // mutexes, striped by address; sending locks one, and receiving unlocks it
}

func newLoginThrottle() *loginThrottle {
	t := &loginThrottle{seed: maphash.MakeSeed()}
	for i := range t.locks {
		t.locks[i] = make(chan struct{}, 1)
	}
	return t
}

// lockFor returns the lock that serializes the attempts from an address.
func (t *loginThrottle) lockFor(client netip.Addr) chan struct{} {
	return t.locks[maphash.Comparable(t.seed, client)%uint64(len(t.locks))]
}

// checkToken returns the account that a token belongs to, or nil. It blocks while the client's address is throttled.
func (a *authenticator) checkToken(from *conn, given string) *tokenAccount {
	account := a.accounts().withToken(given)
	if account != nil && (len(given) >= config.StrongTokenLength || account == from.account) {
		return account
	}
	if account == nil {
		from.setUser(user{})
		a.log.Warn().Stringer("peer", from.peer).Msg("wrong admin token") // now, because the client may not wait
	}

	lock := a.throttle.lockFor(from.client)
	select {
	case lock <- struct{}{}:
	case <-from.ctx.Done(): // the client has disconnected
		return nil
	}

	// Look again, because a reload may have removed the account during the wait.
	if account := a.accounts().withToken(given); account != nil {
		<-lock
		from.account = account
		return account
	}

	// Keep the lock for the whole delay, even if the client does not wait for the response.
	time.AfterFunc(failureDelay, func() { <-lock })
	return nil
}

// clientAddr returns the key by which a client's failed attempts and connections are limited. That is its IPv4 address,
// or the prefix of its IPv6 network, because one client can use all addresses of such a network.
func clientAddr(peer netip.Addr) netip.Addr {
	addr := peer.Unmap()
	if network, err := addr.Prefix(clientip.DefaultIPv6Prefix); err == nil {
		return network.Addr()
	}
	return addr // IPv4
}
