package pool

import (
	"context"
	"net/netip"
	"sync"
	"time"
)

const (
	// familyCheckTimeout limits how long checkFamily tries to connect over IPv4, and again over IPv6. It is longer than
	// any usual round trip.
	familyCheckTimeout = 500 * time.Millisecond
	// familyCheckInterval is the minimum time between two runs of checkFamily. Without it, every failed connection
	// would trigger one while an upstream is down.
	familyCheckInterval = 500 * time.Millisecond
)

// familyCheck is the state of checkFamily.
type familyCheck struct {
	sync.Mutex // held during a check, so that requests that fail at the same time wait for one result
	finishedAt time.Time
}

// splitFamilies splits the addresses of a name into IPv4 and IPv6. used is the preferred family, or the other one if
// the preferred family has no address. Only one family is used, because both usually lead to the same servers, which
// would then get twice their share of the requests.
func splitFamilies(ips []netip.Addr, preferIPv6 bool) (used, others []netip.Addr) {
	for _, ip := range ips {
		ip = ip.Unmap()
		if ip.Is6() == preferIPv6 {
			used = append(used, ip)
		} else {
			others = append(others, ip)
		}
	}

	if len(used) == 0 {
		return others, nil
	}
	return used, others
}

// checkFamily is called when a connection could not be opened. It switches between IPv4 and IPv6 if none of the
// addresses in use accepts connections, but an address of the other family does. For example, localhost is 127.0.0.1
// and ::1, and many servers listen on only one of them.
func (p *Pool) checkFamily() {
	p.familyCheck.Lock()
	defer p.familyCheck.Unlock()

	p.mu.Lock()
	used, others := splitFamilies(p.dns.addresses, p.dns.preferIPv6)
	p.mu.Unlock()

	if len(others) == 0 || time.Since(p.familyCheck.finishedAt) < familyCheckInterval {
		return
	}

	began := time.Now()
	mayAccept := p.canConnect(used)
	if !mayAccept && time.Since(began) >= familyCheckTimeout {
		mayAccept = p.env.Lag.Explains(familyCheckTimeout)
	}

	onlyOthersAccept := !mayAccept && p.canConnect(others)
	if onlyOthersAccept {
		p.mu.Lock()
		p.dns.preferIPv6 = !p.dns.preferIPv6
		p.updateBackendsLocked()
		p.mu.Unlock()
	}

	p.familyCheck.finishedAt = time.Now()
}

// canConnect reports whether any of the addresses accepts a TCP connection on the pool's port within
// familyCheckTimeout.
func (p *Pool) canConnect(ips []netip.Addr) bool {
	ctx, cancel := context.WithTimeout(p.env.ctx, familyCheckTimeout)
	defer cancel()

	// Dial them concurrently, because an address that does not respond takes the whole timeout.
	accepted := make(chan bool, len(ips))
	for _, ip := range ips {
		go func() {
			conn, err := p.env.Dial(ctx, "tcp", netip.AddrPortFrom(ip, p.Address.Port).String())
			if err == nil {
				_ = conn.Close()
			}
			accepted <- err == nil
		}()
	}

	for range ips {
		if <-accepted {
			return true
		}
	}
	return false
}
