package clientip

import (
	"fmt"
	"iter"
	"net/netip"
	"strings"
)

// sharedAddresses is the range of RFC 6598, which Kubernetes pods and Tailscale use.
var sharedAddresses = netip.MustParsePrefix("100.64.0.0/10") //nolint:gochecknoglobals // a constant

// IsPrivate reports whether an address returned by [Resolver.ClientIP] belongs to this machine or a private network.
func IsPrivate(addr netip.Addr) bool {
	return addr.IsLoopback() || addr.IsPrivate() || addr.IsLinkLocalUnicast() || sharedAddresses.Contains(addr)
}

// IsPublic reports whether an address can be that of a client on the internet. The zero Addr is neither public nor
// private.
func IsPublic(addr netip.Addr) bool { return addr.IsGlobalUnicast() && !IsPrivate(addr) }

// PublicAddresses iterates over the public addresses in a header that names a client, such as X-Forwarded-For,
// X-Real-IP or Forwarded (RFC 7239). It skips everything else.
//
// It pays no attention to quoted strings. Otherwise, a client could hide what a proxy appends behind an open quote.
func PublicAddresses(value string) iter.Seq[netip.Addr] {
	isSeparator := func(r rune) bool { return r == ',' || r == ';' || r == ' ' || r == '\t' }

	return func(yield func(netip.Addr) bool) {
		for entry := range strings.FieldsFuncSeq(value, isSeparator) {
			addr := parseClient(entry)
			if IsPublic(addr) && !yield(addr) {
				return
			}
		}
	}
}

// parseClient parses an address, or the parameter of Forwarded that has one. Anything else gives the zero Addr.
func parseClient(entry string) netip.Addr {
	if name, value, isParameter := strings.Cut(entry, "="); isParameter {
		if !strings.EqualFold(name, "for") {
			return netip.Addr{}
		}
		entry = value
	}
	entry = strings.Trim(entry, `"`)

	if addr, ok := parseForwarded(entry); ok {
		return addr
	}

	// CloudFront appends a port to an IPv6 address without brackets, and Forwarded allows ports such as _hidden.
	host, _, _ := strings.CutLast(entry, ":")
	addr, _ := parseForwarded(host)
	return addr
}

// ContainsAll reports whether each of the addresses is in one of the ranges.
func (n Networks) ContainsAll(addrs []netip.Addr) bool {
	for _, addr := range addrs {
		if !n.Contains(addr) {
			return false
		}
	}
	return true
}

// CheckRelayed returns the first error of check for a client, and for the addresses for which it says that it forwards
// the request.
//
// Behind a proxy that server.trusted_proxies lacks, every client has the private address of the proxy. So whatever that
// address is allowed must also be allowed for the addresses in relayedFor.
func CheckRelayed(client netip.Addr, relayedFor []netip.Addr, check func(netip.Addr) error) error {
	if err := check(client); err != nil {
		return err
	}

	for _, addr := range relayedFor {
		if err := check(addr); err != nil {
			return WithRelayAdvice(err, client, addr)
		}
	}
	return nil
}

// WithRelayAdvice adds advice for the access log to a rejection that an unlisted proxy may have caused.
func WithRelayAdvice(err error, proxy, client netip.Addr) error {
	return fmt.Errorf("%w; %s forwards for %s: if it is a proxy, add it to server.trusted_proxies, "+
		"and let it send X-Forwarded-For", err, proxy, client)
}
