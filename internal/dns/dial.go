package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"
)

// attemptDelay is how long a connection attempt runs before one to the next address starts in parallel, as in Happy
// Eyeballs (RFC 8305, section 5).
const attemptDelay = 250 * time.Millisecond

// DialFunc opens a connection.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// Dialer returns a function that looks up the host of a host:port, and calls dial with its IP addresses. While DNS is
// down, it uses the last known addresses.
func (r *Resolver) Dialer(dial DialFunc) DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		host, port, isName := splitName(addr)
		if !isName {
			return dial(ctx, network, addr)
		}

		name := r.sharedName(host)
		ips, lookupErr := r.lookUp(ctx, name, !name.isDistrusted(port))
		if lookupErr != nil && len(ips) == 0 {
			// Wrap the error as package net does. Callers recognize a dial error, and then know that nothing was sent.
			return nil, &net.OpError{Op: "dial", Net: network, Err: lookupErr}
		}

		conn, err := dialAny(ctx, ips, func(ctx context.Context, ip netip.Addr) (net.Conn, error) {
			return dial(ctx, network, net.JoinHostPort(ip.Unmap().String(), port))
		})
		if r.options.DistrustAfterDialError && mayHaveMoved(err) {
			name.distrust(port)
		}
		if err != nil && lookupErr != nil {
			// The server may have moved, so name both errors. Callers classify the failure by the dial error alone.
			return nil, fmt.Errorf("%w (last known address; %s)", err, lookupErr.Error())
		}
		return conn, err
	}
}

// splitName splits a host:port, and reports whether the host is a name and not an IP address.
func splitName(addr string) (host, port string, isName bool) {
	host, port, err := net.SplitHostPort(addr)
	return host, port, err == nil && host != "" && net.ParseIP(host) == nil
}

// mayHaveMoved reports whether the error of a dial can mean that the server has given up its address. It cannot if this
// process has canceled the dial, or has run out of file descriptors or ports.
func mayHaveMoved(err error) bool {
	isLocal := errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.EADDRNOTAVAIL)
	return err != nil && !isLocal && !errors.Is(err, context.Canceled)
}

// CloseWhenGone returns conn, which [Resolver.Dialer] has opened to a host:port, as a connection that is closed if its
// address is removed. Otherwise, a long-lived connection that has reached a new owner would stay there.
// Closing conn must not block.
func (r *Resolver) CloseWhenGone(addr string, conn net.Conn) net.Conn {
	host, _, _ := splitName(addr)

	r.mu.Lock()
	name := r.shared[host]
	r.mu.Unlock()

	remote, isTCP := conn.RemoteAddr().(*net.TCPAddr)
	if name == nil || !isTCP {
		return conn // it does not come from a lookup
	}

	name.mu.Lock()
	defer name.mu.Unlock()

	name.conns[conn] = remote.AddrPort().Addr().Unmap()
	if name.state.Err != nil {
		name.closeStrayConnsLocked() // the address may have been removed during the dial
	}
	return &namedConn{Conn: conn, name: name}
}

// namedConn is a connection that its [Name] knows.
type namedConn struct {
	net.Conn
	name *Name
}

// Close implements [net.Conn].
func (c *namedConn) Close() error {
	c.name.mu.Lock()
	delete(c.name.conns, c.Conn)
	c.name.mu.Unlock()

	return c.Conn.Close()
}

type dialIPFunc func(context.Context, netip.Addr) (net.Conn, error)

// dialAny tries the addresses in order. It starts the next attempt when one fails, or after attemptDelay. It returns
// the first connection, or else the first error.
func dialAny(ctx context.Context, ips []netip.Addr, dial dialIPFunc) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	returned := make(chan struct{})
	defer close(returned)

	conns := make(chan net.Conn)
	errs := make(chan error, len(ips))
	attempt := func(ip netip.Addr) {
		conn, err := dial(ctx, ip)
		if err != nil {
			errs <- err
			return
		}

		select {
		case conns <- conn:
		case <-returned:
			_ = conn.Close()
		}
	}

	var firstErr error
	untried := ips
	for failed := 0; failed < len(ips); {
		if len(untried) > 0 {
			go attempt(untried[0])
			untried = untried[1:]
		}

		select {
		case conn := <-conns:
			return conn, nil
		case err := <-errs:
			firstErr = cmp.Or(firstErr, err)
			failed++
		case <-time.After(attemptDelay):
		}
	}
	return nil, cmp.Or(firstErr, errors.New("no addresses found"))
}
