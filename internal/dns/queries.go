package dns

import (
	"context"
	"encoding/binary"
	"net"
	"net/netip"
	"strings"
	"sync"

	"golang.org/x/net/dns/dnsmessage"
)

// queryLog records which queries of one lookup were answered. Go's resolver does not tell: it skips what has failed,
// and returns the rest. The log stays empty for a name in /etc/hosts, and if the C library sends the queries.
type queryLog struct {
	mu         sync.Mutex
	isAnswered map[question]bool // has each question that was sent
	lastFQDN   string            // of the latest query
}

// question is what a query asks for.
type question struct {
	fqdn       string // the host name with a search domain, in lower case
	recordType dnsmessage.Type
}

type queryLogKey struct{}

// withQueryLog returns a context that makes [System] record its queries, as package httptrace does for requests.
func withQueryLog(ctx context.Context) (context.Context, *queryLog) {
	log := &queryLog{isAnswered: map[question]bool{}}
	return context.WithValue(ctx, queryLogKey{}, log), log
}

// source returns the fully qualified name from which a successful lookup has its addresses. That is the last one that
// it has asked for, because the search ends at the first name with an address.
func (l *queryLog) source() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lastFQDN
}

// hasFailed reports whether the query that would return addr for a fully qualified name was sent, but not answered.
func (l *queryLog) hasFailed(fqdn string, addr netip.Addr) bool {
	q := question{fqdn: fqdn, recordType: dnsmessage.TypeAAAA}
	if addr.Unmap().Is4() {
		q.recordType = dnsmessage.TypeA
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	isAnswered, wasSent := l.isAnswered[q]
	return wasSent && !isAnswered
}

// record notes a query or a response. It needs only the header and the question, and ignores a message without them.
func (l *queryLog) record(message []byte, network string) {
	var parser dnsmessage.Parser
	header, err := parser.Start(message)
	if err != nil {
		return
	}
	asked, err := parser.Question()
	if err != nil {
		return
	}
	q := question{fqdn: strings.ToLower(asked.Name.String()), recordType: asked.Type}

	l.mu.Lock()
	defer l.mu.Unlock()

	if !header.Response {
		l.isAnswered[q] = false
		l.lastFQDN = q.fqdn
		return
	}

	// The resolver discards a truncated response, and asks again over TCP. There, it takes what it gets.
	isDiscarded := header.Truncated && network == "udp"
	isError := header.RCode != dnsmessage.RCodeSuccess && header.RCode != dnsmessage.RCodeNameError
	l.isAnswered[q] = !isDiscarded && !isError
}

// logQueries wraps the function that connects to name servers. If ctx has a [queryLog], the connections write to it.
func logQueries(ctx context.Context, dial DialFunc) DialFunc {
	log, hasLog := ctx.Value(queryLogKey{}).(*queryLog)
	if !hasLog {
		return dial
	}

	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}

		if udp, isUDP := conn.(udpConn); isUDP {
			return &loggedUDPConn{udpConn: udp, log: log}, nil
		}
		return &loggedTCPConn{Conn: conn, log: log}, nil
	}
}

// udpConn has the methods by which Go's resolver recognizes UDP.
type udpConn interface {
	net.Conn
	net.PacketConn
}

// loggedUDPConn carries one message in each call.
type loggedUDPConn struct {
	udpConn
	log *queryLog
}

// Write implements [net.Conn].
func (c *loggedUDPConn) Write(query []byte) (int, error) {
	c.log.record(query, "udp")
	return c.udpConn.Write(query)
}

// Read implements [net.Conn].
func (c *loggedUDPConn) Read(response []byte) (int, error) {
	n, err := c.udpConn.Read(response)
	c.log.record(response[:n], "udp")
	return n, err
}

// lengthPrefix is the size of the length before each message on TCP (RFC 1035, section 4.2.2).
const lengthPrefix = 2

// loggedTCPConn carries one query, which is written at once, and its response, which can arrive in pieces.
type loggedTCPConn struct {
	net.Conn
	log      *queryLog
	received []byte
}

// Write implements [net.Conn].
func (c *loggedTCPConn) Write(query []byte) (int, error) {
	c.log.record(query[lengthPrefix:], "tcp")
	return c.Conn.Write(query)
}

// Read implements [net.Conn].
func (c *loggedTCPConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.received = append(c.received, b[:n]...)
	if len(c.received) < lengthPrefix {
		return n, err
	}

	response := c.received[lengthPrefix:]
	if len(response) == int(binary.BigEndian.Uint16(c.received)) {
		c.log.record(response, "tcp")
	}
	return n, err
}
