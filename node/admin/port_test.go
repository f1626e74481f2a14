package admin

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// strongToken is as short as a token can be that skips the throttle.
const strongToken = "0123456789abcdef0123456789abcdef"

// occupy keeps 200 connections from an address open until stop is called. Each sends text, and is replaced as soon as
// the port closes it. open counts those that the port has not closed.
func (p *testPort) occupy(from, text string, open *atomic.Int64) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())

	var clients sync.WaitGroup
	for range 200 {
		clients.Go(func() {
			for ctx.Err() == nil {
				conn, err := p.network.DialFrom(netip.AddrPortFrom(netip.MustParseAddr(from), 4711))
				if err != nil {
					return
				}
				closeAtEnd := context.AfterFunc(ctx, func() { _ = conn.Close() })

				open.Add(1)
				go func() { _, _ = io.WriteString(conn, text) }()
				_, _ = io.Copy(io.Discard, conn)
				open.Add(-1)

				closeAtEnd()
				_ = conn.Close()
				time.Sleep(time.Millisecond) // a round trip
			}
		})
	}
	return func() {
		cancel()
		clients.Wait()
	}
}

// Behind a proxy, the operator has the stranger's address. Her page must stay open, and she must be able to log in and
// send commands, while the number of connections stays limited.
func TestStrangerCannotLockOperatorsOut(t *testing.T) {
	t.Parallel()
	attacks := map[string]string{
		"idle connections":       "",
		"unfinished headers":     "GET /login HTTP/1.1\r\nHo",
		"idle after a request":   format("GET /login", ""),
		"wrong tokens":           format("GET /cluster", "", bearer(otherToken)),
		"wrong tokens in a form": format("POST /login", "token="+otherToken, ownOrigin, formType),
		"wrong cookies":          format("GET /cluster", "", "Cookie: "+sessionCookie+"=x"),
	}
	sources := []struct {
		name      string
		addresses []string
		wantOpen  int64 // at most, including one that waits to be admitted
	}{
		{name: "her address", addresses: []string{someClient}, wantOpen: maxConnsPerClient + 1},
		{name: "other addresses", addresses: []string{"203.0.113.1", "203.0.113.2"}, wantOpen: maxConns + 1},
	}

	for attack, text := range attacks {
		for _, source := range sources {
			t.Run(attack+" from "+source.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					port := start(t, strongToken)
					page := port.receiveHeader(port.begin(someClient, "GET /events", "", bearer(strongToken)), "GET /")
					var isPageClosed atomic.Bool
					go func() {
						_, _ = io.Copy(io.Discard, page.Body)
						isPageClosed.Store(true)
					}()

					var open atomic.Int64
					for _, from := range source.addresses {
						defer port.occupy(from, text, &open)()
					}
					time.Sleep(100 * time.Millisecond)

					port.expectSlowRequest(bearer(strongToken))
					port.expectSlowRequest(port.logIn(strongToken))

					synctest.Wait()
					if isPageClosed.Load() {
						t.Error("the operator's page was closed")
					}
					if got := open.Load(); got > source.wantOpen {
						t.Errorf("the stranger has %d connections, want at most %d", got, source.wantOpen)
					}
				})
			})
		}
	}
}

// expectSlowRequest checks that a request is served, although it arrives 150 ms after its connection.
func (p *testPort) expectSlowRequest(credential string) {
	p.t.Helper()

	conn := p.connect(someClient)
	time.Sleep(150 * time.Millisecond)
	go func() { _, _ = io.WriteString(conn, format("GET /cluster", "", credential)) }()

	if got := p.receive(conn, "GET /cluster").Code; got != http.StatusOK {
		p.t.Errorf("with %.30q: got status %d, want 200", credential, got)
	}
}

// A proxy keeps its connections, and can send a stranger's request over one that an operator has used.
func TestConnectionIsEvictedAfterAStrangersRequest(t *testing.T) {
	t.Parallel()
	for name, request := range map[string]string{
		"no token":     format("GET /whoami", ""),
		"a login page": format("GET /login", ""),
		"another host": "GET /whoami HTTP/1.1\r\nHost: other.example\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				port := start(t, strongToken)

				for range maxConnsPerClient {
					conn := port.connect(someClient)
					port.exchange(conn, format("GET /whoami", "", bearer(strongToken)))
					port.exchange(conn, request)
				}

				port.expectSlowRequest(bearer(strongToken))
			})
		})
	}
}

// exchange sends a request, and discards the response.
func (p *testPort) exchange(conn net.Conn, request string) {
	p.t.Helper()
	go func() { _, _ = io.WriteString(conn, request) }()
	_, _ = io.Copy(io.Discard, p.receiveHeader(conn, "GET /").Body)
}

// Without a token, everybody may read, so having done that must not protect a connection.
func TestIdleConnectionsDoNotFillAPortWithoutAToken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port := start(t, "")

		for range maxConnsPerClient {
			port.exchange(port.connect(someClient), format("GET /whoami", ""))
		}

		port.expectSlowRequest("Accept: */*")
	})
}

// A short token waits behind the wrong ones from its address, but only once for each connection.
func TestWrongTokensDoNotDelayAnAuthenticatedConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const shortToken = "sixteen-letters-"
		port := start(t, shortToken)
		conn := port.connect(someClient)
		port.exchange(conn, format("GET /whoami", "", bearer(shortToken)))

		defer port.occupy(someClient, format("GET /cluster", "", bearer(otherToken)), new(atomic.Int64))()
		time.Sleep(time.Second)

		began := time.Now()
		port.exchange(conn, format("GET /whoami", "", bearer(shortToken)))
		if took := time.Since(began); took > 0 {
			t.Errorf("the request took %s, want no wait", took)
		}
	})
}

// Otherwise a viewer could try the tokens of others at full speed, and hang up whenever the response is not instant.
func TestOwnTokenDoesNotLetAnotherOneSkipTheThrottle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port := startWith(t, Options{Access: withTeam()})
		conn := port.connect(someClient)
		port.exchange(conn, format("GET /whoami", "", bearer("viewer")))
		port.send("GET /whoami", "", bearer("wrong"))

		began := time.Now()
		port.exchange(conn, format("GET /whoami", "", bearer("admin")))

		if took := time.Since(began); took != failureDelay {
			t.Errorf("the request took %s, want %s", took, failureDelay)
		}
	})
}
