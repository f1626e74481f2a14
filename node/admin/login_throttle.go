package admin

import (
	"hash/maphash"
	"net/netip"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
)

// failureDelay is the time between a failed attempt and the next token check for the same address.
const failureDelay = 50 * time.Millisecond

// loginThrottle slows down brute-force attacks on the admin token. After a wrong token, the next one from the same
// address is checked a moment later. It is never rejected unchecked, because the operator can have the same address as
// the attacker.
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
	lock := a.throttle.lockFor(clientAddr(from.peer.Addr()))
	select {
	case lock <- struct{}{}:
	case <-from.ctx.Done(): // the client has disconnected
		return nil
	}

	if account := a.accounts().withToken(given); account != nil {
		<-lock
		return account
	}

	// Keep the lock for the whole delay, even if the client does not wait for the response.
	time.AfterFunc(failureDelay, func() { <-lock })
	a.log.Warn().Stringer("peer", from.peer).Msg("wrong admin token")
	return nil
}

// clientAddr returns the address under which a client is counted. The addresses of an IPv6 network count as one.
func clientAddr(peer netip.Addr) netip.Addr {
	addr := peer.Unmap()
	if network, err := addr.Prefix(clientip.DefaultIPv6Prefix); err == nil {
		return network.Addr()
	}
	return addr // IPv4
}
