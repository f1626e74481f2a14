package admin

import (
	"hash/maphash"
	"net/http"
	"net/netip"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
)

// guessPause is the time between a wrong token and the next check for the same address.
const guessPause = 50 * time.Millisecond

// guesses slows down clients that guess the admin token. After a wrong token, the next one from the same address is checked a moment
// later. It is never rejected unchecked, because the operator can have the same address as the attacker.
type guesses struct {
	seed  maphash.Seed
	turns [256]chan struct{} // by address; each is full while other tokens must wait
}

func newGuesses() *guesses {
	g := &guesses{seed: maphash.MakeSeed()}
	for i := range g.turns {
		g.turns[i] = make(chan struct{}, 1)
	}
	return g
}

// turn returns what the clients with an address wait for.
func (g *guesses) turn(client netip.Addr) chan struct{} {
	return g.turns[maphash.Comparable(g.seed, client)%uint64(len(g.turns))]
}

// checkToken returns the account of a token, or nil.
func (a *authenticator) checkToken(r *http.Request, given string) *tokenAccount {
	turn := a.guesses.turn(clientAddr(r.RemoteAddr))
	select {
	case turn <- struct{}{}:
	case <-r.Context().Done(): // the client has disconnected
		return nil
	}
	if account := a.accounts().withToken(given); account != nil {
		<-turn
		return account
	}
	time.AfterFunc(guessPause, func() { <-turn }) // also if the client does not wait for the response
	a.log.Warn().Str("peer", r.RemoteAddr).Msg("wrong admin token")
	return nil
}

// clientAddr returns the address under which a client is counted. The addresses of an IPv6 network count as one.
func clientAddr(remote string) netip.Addr {
	client, _ := netip.ParseAddrPort(remote) // package net has written it
	addr := client.Addr().Unmap()
	if network, err := addr.Prefix(clientip.DefaultIPv6Prefix); err == nil {
		return network.Addr()
	}
	return addr // IPv4
}
