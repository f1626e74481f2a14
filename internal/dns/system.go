package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
)

// System asks the machine's resolver, whose own timeouts limit the lookup. Its error is "no such host" only if the name
// servers have said so for every search domain.
func System(ctx context.Context, host string) ([]netip.Addr, error) {
	return lookUpWith(ctx, host, dialNameServer)
}

// lookUpWith implements System. dial connects to a name server.
func lookUpWith(ctx context.Context, host string, dial DialFunc) ([]netip.Addr, error) {
	dial = logQueries(ctx, dial)

	lenient := &net.Resolver{Dial: dial}
	addrs, err := lenient.LookupNetIP(ctx, "ip", host)
	if !isNotFound(err) {
		return addrs, err
	}

	// That error can hide a failure for one of the search domains. StrictErrors reveals it, but would also fail lookups
	// that can succeed, so it only confirms the answer.
	strict := &net.Resolver{StrictErrors: true, Dial: dial}
	return strict.LookupNetIP(ctx, "ip", host)
}

// isNotFound reports whether DNS has answered that a name has no address.
func isNotFound(err error) bool {
	dnsErr, ok := errors.AsType[*net.DNSError](err)
	return ok && dnsErr.IsNotFound
}

func dialNameServer(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if udp, ok := conn.(*net.UDPConn); ok {
		return serverFailureConn{udp}, nil
	}
	return conn, err
}

// serverFailureConn turns every failure of a name server into SERVFAIL. StrictErrors ignores the others, such as the
// REFUSED of a dnsmasq that has lost its own name servers.
type serverFailureConn struct{ *net.UDPConn }

// The response code is in the low bits of one byte of the header (RFC 1035, section 4.1.1).
const (
	rcodeOffset = 3
	rcodeMask   = 0x0f

	rcodeSuccess       = 0
	rcodeServerFailure = 2
	rcodeNameError     = 3
)

// Read implements [net.Conn]. Each call reads one message.
func (c serverFailureConn) Read(message []byte) (int, error) {
	n, err := c.UDPConn.Read(message)
	if n <= rcodeOffset {
		return n, err
	}

	if rcode := message[rcodeOffset] & rcodeMask; rcode != rcodeSuccess && rcode != rcodeNameError {
		message[rcodeOffset] = message[rcodeOffset]&^rcodeMask | rcodeServerFailure
	}
	return n, err
}
