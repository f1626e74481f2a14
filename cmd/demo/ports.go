package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"syscall"
)

const loopback = "127.0.0.1"

// addresses are the addresses of all parts, as host:port.
type addresses struct {
	gateway, redis, public, login string // gateway is the load balancer

	users []string // three backends, because only a majority can show that one is slow
	nodes []nodeAddresses
}

type nodeAddresses struct{ data, admin, gossip string }

// planAddresses chooses all ports. It opens them for a moment to see that they are free. The error names every port
// that is in use.
func (o options) planAddresses() (addresses, error) {
	var ports portReservations
	defer ports.release()

	a := addresses{
		gateway: ports.tcp("port", o.port, 0),
		redis:   ports.tcp("redis-port", o.redisPort, 0),
		public:  ports.tcp("upstream-port", o.upstreamPort, 3),
		login:   ports.tcp("upstream-port", o.upstreamPort, 4),
	}
	for i := range 3 {
		a.users = append(a.users, ports.tcp("upstream-port", o.upstreamPort, i))
	}
	for i := range o.nodes {
		a.nodes = append(a.nodes, nodeAddresses{
			data:   ports.tcp("node-port", o.nodePort, i),
			admin:  ports.tcp("admin-port", o.adminPort, i),
			gossip: ports.tcp("gossip-port", o.gossipPort, i),
		})
	}

	return a, errors.Join(ports.errs...)
}

// portReservations holds a listener on each chosen port until all ports are chosen, so that the system cannot hand out
// the same free port twice.
type portReservations struct {
	open []io.Closer
	errs []error
}

func (p *portReservations) release() {
	for _, l := range p.open {
		_ = l.Close() // the listener was never used, so an error does not matter
	}
}

// tcp reserves port first+i, or any free port if first is 0, and returns its address. If that fails, it records an
// error that names the flag.
func (p *portReservations) tcp(flag string, first, i int) string {
	addr := address(first, i)
	l, err := net.Listen("tcp", addr)
	if err != nil {
		p.fail(flag, addr, err)
		return addr
	}
	p.open = append(p.open, l)
	return l.Addr().String()
}

func (p *portReservations) fail(flag, addr string, err error) {
	if errors.Is(err, syscall.EADDRINUSE) {
		p.errs = append(p.errs, fmt.Errorf("%s is taken; choose another with go run ./cmd/demo -%s PORT", addr, flag))
		return
	}
	p.errs = append(p.errs,
		fmt.Errorf("cannot listen on %s; choose another with go run ./cmd/demo -%s PORT: %w", addr, flag, err))
}

// address returns the loopback address with port first+i, or with port 0 if first is 0.
func address(first, i int) string {
	number := first
	if first > 0 {
		number += i
	}
	return net.JoinHostPort(loopback, strconv.Itoa(number))
}
