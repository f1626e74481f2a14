package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// zone is what a fake name server does with each query, such as "b.shop.test. A". A value is a list of addresses, or
// one of the constants below. Other queries get an answer without addresses.
type zone map[string]string

const (
	lost     = "lost"
	servfail = "SERVFAIL"
	refused  = "REFUSED"
	nxdomain = "NXDOMAIN"
	overTCP  = "over TCP " // before another value: the response on UDP is truncated
	cutOff   = "cut off"   // the connection is closed before the last byte
	blocked  = "blocked"   // no TCP connection can be opened

	shopA    = "b.shop.test. A"
	shopAAAA = "b.shop.test. AAAA"
	corpA    = "b.corp.test. A"
	corpAAAA = "b.corp.test. AAAA"
)

// respond returns the response to a query, or nil if it is lost.
func (z zone) respond(query []byte, isTCP bool) []byte {
	var message dnsmessage.Message
	_ = message.Unpack(query)
	message.Response = true
	message.RecursionAvailable = true
	asked := message.Questions[0]

	key := asked.Name.String() + " " + strings.TrimPrefix(asked.Type.String(), "Type")
	value, needsTCP := strings.CutPrefix(z[key], overTCP)
	message.Truncated = needsTCP // also on TCP, as if there were more than 64 KiB of addresses

	// A name server need not preserve the case.
	message.Questions[0].Name = dnsmessage.MustNewName(strings.ToUpper(asked.Name.String()))

	switch {
	case needsTCP && !isTCP:
		// The response has only its flag.
	case value == lost:
		return nil
	case value == servfail:
		message.RCode = dnsmessage.RCodeServerFailure
	case value == refused:
		message.RCode = dnsmessage.RCodeRefused
	case value == nxdomain:
		message.RCode = dnsmessage.RCodeNameError
	case value != cutOff:
		for text := range strings.FieldsSeq(value) {
			message.Answers = append(message.Answers, addressRecord(asked, netip.MustParseAddr(text)))
		}
	}

	response, _ := message.Pack()
	if isTCP {
		response = append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...)
	}
	if isTCP && value == cutOff {
		return response[:len(response)-1]
	}
	return response
}

// addressRecord returns the A or AAAA record that answers a question.
func addressRecord(asked dnsmessage.Question, addr netip.Addr) dnsmessage.Resource {
	header := dnsmessage.ResourceHeader{Name: asked.Name, Class: asked.Class}
	if addr.Is4() {
		return dnsmessage.Resource{Header: header, Body: &dnsmessage.AResource{A: addr.As4()}}
	}
	return dnsmessage.Resource{Header: header, Body: &dnsmessage.AAAAResource{AAAA: addr.As16()}}
}

// dial connects to a name server for one query. A lost query times out at once, so that no test waits.
func (z zone) dial(ctx context.Context, network, _ string) (net.Conn, error) {
	query := make([]byte, 1500)

	if network == "tcp" {
		if z[shopA] == overTCP+blocked {
			return nil, &net.OpError{Op: "dial", Net: network, Err: os.ErrDeadlineExceeded}
		}

		client, server := net.Pipe()
		go func() {
			defer server.Close()
			n, _ := server.Read(query)
			_, _ = server.Write(z.respond(query[lengthPrefix:n], true))
		}()
		return client, nil
	}

	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	client, err := dialNameServer(ctx, "udp", server.LocalAddr().String())
	if err != nil {
		return nil, errors.Join(err, server.Close())
	}

	go func() {
		defer server.Close()
		n, from, _ := server.ReadFrom(query)
		response := z.respond(query[:n], false)
		if response == nil {
			_ = client.SetReadDeadline(time.Unix(1, 0))
			return
		}
		_, _ = server.WriteTo(response, from)
	}()
	return client, nil
}

// useSearchDomains makes Go's resolver search shop.test, and then corp.test. It takes them only from /etc/resolv.conf.
func useSearchDomains(t *testing.T) {
	t.Helper()
	t.Setenv("GODEBUG", "netdns=go")

	path := filepath.Join(t.TempDir(), "resolv.conf")
	err := os.WriteFile(path, []byte("nameserver 127.0.0.1\nsearch shop.test corp.test\noptions timeout:30\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	testutil.BindMount(t, path, "/etc/resolv.conf")
}

// newNameWithZones returns the name "b", and a function that looks it up in a zone. There are no other lookups.
func newNameWithZones(t *testing.T) (name *Name, lookUpIn func(zone)) {
	t.Helper()
	var current zone
	r := NewResolver(Options{Lookup: func(ctx context.Context, host string) ([]netip.Addr, error) {
		return lookUpWith(ctx, host, current.dial)
	}})
	t.Cleanup(r.Close)

	name = &Name{
		resolver: r,
		host:     "b",
		onUpdate: func() {},
		ctx:      r.ctx,
		owners:   map[netip.Addr]owner{},
		conns:    map[net.Conn]netip.Addr{},
	}
	return name, func(z zone) {
		current = z
		<-name.Refresh(0)
	}
}

// joinSorted returns the addresses in sorted order, separated by spaces.
func joinSorted(addrs []netip.Addr) string {
	var texts []string
	for _, addr := range addrs {
		texts = append(texts, addr.Unmap().String())
	}
	slices.Sort(texts)
	return strings.Join(texts, " ")
}

// With lost AAAA queries, a lookup takes much longer (10 s) than a client of Redis waits for a connection (100 ms). A
// failed dial makes the resolver distrust the known addresses until a lookup succeeds. The answer to the A query alone
// must end that, or no dial would ever work again.
func TestDialsFollowANameWhoseLookupsStayPartial(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const fqdn = "redis."
		var hasMoved atomic.Bool
		resolver := NewResolver(Options{
			DistrustAfterDialError: true,
			StaleDelay:             50 * time.Millisecond,
			Lookup: func(ctx context.Context, _ string) ([]netip.Addr, error) {
				// A real lookup records in this log which name it has asked for, and which queries were answered.
				log := ctx.Value(queryLogKey{}).(*queryLog)
				log.lastFQDN = fqdn
				if !hasMoved.Load() {
					return []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")}, nil
				}

				// After the move, the AAAA query is always lost, and each lookup waits 10 s for it.
				deadline.Sleep(ctx, 10*time.Second)
				log.isAnswered[question{fqdn: fqdn, recordType: dnsmessage.TypeAAAA}] = false
				return []netip.Addr{netip.MustParseAddr("10.0.0.2")}, nil
			},
		})
		defer resolver.Close()

		dialer := resolver.Dialer(func(_ context.Context, _, addr string) (net.Conn, error) {
			if hasMoved.Load() && addr != "10.0.0.2:6379" {
				return nil, syscall.ECONNREFUSED
			}
			return newFakeConn("10.0.0.2"), nil
		})
		dial := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			_, err := dialer(ctx, "tcp", "redis:6379")
			return err
		}

		if err := dial(); err != nil {
			t.Fatalf("before the move: %v", err)
		}

		hasMoved.Store(true)
		if err := dial(); err == nil {
			t.Fatal("right after the move, the new address is known already")
		}

		// Once a partial answer has arrived, every dial works, although none can wait for a lookup. The minute
		// is ample for that answer, and the 20 s of dials span more than one further lookup.
		time.Sleep(time.Minute)
		for range 20 {
			if err := dial(); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
	})
}

// The name "b" is searched in shop.test, and then in corp.test. If a query that used to work fails, its addresses are
// kept and the error is reported: the name must neither lose an address family nor move to a wildcard in corp.test.
// A query that has always failed is no reason to keep anything.
func TestLookupsWithFailedQueriesKeepKnownAddresses(t *testing.T) {
	testutil.WithOwnMounts(t, "DNS with search domains", func(t *testing.T) {
		useSearchDomains(t)

		type testCase struct {
			lookups   []zone // what the name server says in each lookup
			wantAddrs string // after the last lookup
			wantErr   bool
		}
		f := func(name string, test testCase) {
			t.Run(name, func(t *testing.T) {
				watched, lookUpIn := newNameWithZones(t)
				for _, z := range test.lookups {
					lookUpIn(z)
				}

				state := watched.State()
				if got := joinSorted(state.Addrs); got != test.wantAddrs {
					t.Errorf("got the addresses %q, want %q", got, test.wantAddrs)
				}
				if (state.Err != nil) != test.wantErr {
					t.Errorf("got the error %v, want one: %t", state.Err, test.wantErr)
				}
			})
		}
		ipv4 := zone{shopA: "10.0.0.1"}
		dualStack := zone{shopA: "10.0.0.1", shopAAAA: "fd00::1"}

		for _, fault := range []string{lost, servfail, refused, overTCP + lost, overTCP + servfail, overTCP + cutOff} {
			// Where a faulty zone appears twice, the address must also survive a second failure in a row.
			noA := zone{shopA: fault, shopAAAA: "fd00::1"}
			f("A is "+fault, testCase{
				lookups:   []zone{dualStack, noA, noA},
				wantAddrs: "10.0.0.1 fd00::1",
				wantErr:   true,
			})
			f("AAAA is "+fault, testCase{
				lookups:   []zone{dualStack, {shopA: "10.0.0.1", shopAAAA: fault}},
				wantAddrs: "10.0.0.1 fd00::1",
				wantErr:   true,
			})

			wildcard := zone{shopA: fault, shopAAAA: fault, corpA: "10.9.9.9", corpAAAA: "fd00::9"}
			f("the search domain is "+fault, testCase{
				lookups:   []zone{ipv4, wildcard, wildcard},
				wantAddrs: "10.0.0.1",
				wantErr:   true,
			})
			f("the search domain is back after "+fault, testCase{
				lookups:   []zone{ipv4, wildcard, {shopA: "10.0.0.2"}},
				wantAddrs: "10.0.0.2",
			})

			f("the name moves, and AAAA is always "+fault, testCase{
				lookups:   []zone{{shopA: "10.0.0.1", shopAAAA: fault}, {shopA: "10.0.0.2", shopAAAA: fault}},
				wantAddrs: "10.0.0.2",
			})
			f("the name moves to a later search domain, and AAAA is always "+fault, testCase{
				lookups: []zone{
					{shopA: "10.0.0.1", shopAAAA: fault},
					{shopA: nxdomain, shopAAAA: fault, corpA: "10.0.0.2", corpAAAA: fault},
				},
				wantAddrs: "10.0.0.2",
			})
			f("the name moves, and AAAA has begun to be "+fault, testCase{
				lookups:   []zone{dualStack, {shopA: "10.0.0.2", shopAAAA: fault}},
				wantAddrs: "10.0.0.2 fd00::1",
				wantErr:   true,
			})
			f("the name moves, and an earlier search domain is always "+fault, testCase{
				lookups: []zone{
					{shopA: fault, shopAAAA: fault, corpA: "10.0.0.1"},
					{shopA: fault, shopAAAA: fault, corpA: "10.0.0.2"},
				},
				wantAddrs: "10.0.0.2",
			})
		}

		f("TCP is blocked", testCase{
			lookups:   []zone{dualStack, {shopA: overTCP + blocked, shopAAAA: "fd00::1"}},
			wantAddrs: "10.0.0.1 fd00::1",
			wantErr:   true,
		})
		f("only A is lost before a wildcard", testCase{
			lookups:   []zone{ipv4, {shopA: lost, corpA: "10.9.9.9"}},
			wantAddrs: "10.0.0.1",
			wantErr:   true,
		})
		// The answer confirms the only known address, so nothing is kept and there is no error.
		f("a later search domain has the same address", testCase{
			lookups:   []zone{ipv4, {shopA: lost, corpA: "10.0.0.1"}},
			wantAddrs: "10.0.0.1",
		})

		// If no query fails, the new answer replaces the old one.
		f("the name loses IPv4", testCase{lookups: []zone{dualStack, {shopAAAA: "fd00::1"}}, wantAddrs: "fd00::1"})
		f("the name moves to IPv6 before a wildcard", testCase{
			lookups:   []zone{ipv4, {shopAAAA: "fd00::1", corpA: "10.9.9.9"}},
			wantAddrs: "fd00::1",
		})
		f("the name moves to a later search domain", testCase{
			lookups:   []zone{dualStack, {corpA: "10.0.0.2"}},
			wantAddrs: "10.0.0.2",
		})
		f("the name moves to an earlier search domain", testCase{
			lookups:   []zone{{corpA: "10.0.0.2"}, ipv4},
			wantAddrs: "10.0.0.1",
		})
		f("the answers rotate", testCase{
			lookups:   []zone{{shopA: "10.0.0.1 10.0.0.2"}, {shopA: "10.0.0.3 10.0.0.4"}},
			wantAddrs: "10.0.0.3 10.0.0.4",
		})
		f("the answers rotate over TCP", testCase{
			lookups:   []zone{{shopA: overTCP + "10.0.0.1"}, {shopA: overTCP + "10.0.0.2"}},
			wantAddrs: "10.0.0.2",
		})

		t.Run("a distrusted address is not kept", func(t *testing.T) {
			name, lookUpIn := newNameWithZones(t)
			lookUpIn(dualStack)
			// As after a failed dial to this port.
			name.distrust("6379")
			lookUpIn(zone{shopA: lost, shopAAAA: "fd00::2"})
			if got := joinSorted(name.State().Addrs); got != "fd00::2" {
				t.Errorf("got %q, want only the address that was answered", got)
			}
		})

		t.Run("connections stay open while partial answers rotate", func(t *testing.T) {
			name, lookUpIn := newNameWithZones(t)
			lookUpIn(dualStack)
			conn := newFakeConn("10.0.0.1")
			name.conns[conn] = netip.MustParseAddr("10.0.0.1") // as CloseWhenGone registers it
			// The last answer was partial, and so is the next. That must not count as a recovery from a failure, which
			// closes the connections to former addresses.
			name.state.Err = &PartialError{Answered: name.state.Addrs[:1]}
			name.state.StartedAt = time.Now().Add(time.Hour) // never overdue, however busy the machine is

			moved := []netip.Addr{netip.MustParseAddr("10.0.0.2")}
			name.recordAnswer(moved, name.source, &PartialError{Answered: moved})
			if !isOpen(conn) {
				t.Error("the connection is closed")
			}
		})
	})
}
