package transport

import (
	"net"
	"sync/atomic"
	"time"
)

const (
	// MaxConnAge is how long a connection gets new requests.
	MaxConnAge = time.Minute
	// maxFailedConnAge replaces MaxConnAge after a failure. It is not 0, or an overloaded upstream would have to do a
	// handshake for each request that it sheds.
	maxFailedConnAge = time.Second
	// ageJitter is the largest part by which a connection's maximum age is shortened at random, so that connections
	// that were opened together do not end together.
	ageJitter = 0.25
)

// lifetime decides how long a connection gets new requests. It is safe for concurrent use.
//
// One address can stand for many servers, as a Kubernetes Service or a TCP load balancer does. The server is chosen
// once for each connection, so only a new connection can leave a server that is broken or has been replaced.
type lifetime struct {
	socket   net.Conn
	openedAt time.Time
	scale    float64      // from 1-ageJitter to 1
	maxAge   atomic.Int64 // in nanoseconds, before scale is applied
}

// newLifetime starts the lifetime of a socket that has just been opened. random is a number in [0, 1).
func newLifetime(socket net.Conn, random float64) *lifetime {
	l := &lifetime{
		socket:   socket,
		openedAt: time.Now(),
		scale:    1 - ageJitter*random,
	}
	l.maxAge.Store(int64(MaxConnAge))
	return l
}

// isOver reports whether the connection must get no further request.
func (l *lifetime) isOver() bool {
	return time.Since(l.openedAt) >= time.Duration(l.scale*float64(l.maxAge.Load()))
}

// recordFailure shortens the lifetime after a 5xx or a timeout. If the request was a retry, the lifetime ends at once,
// so that the next try has a chance to reach another server.
func (l *lifetime) recordFailure(isRetry bool) {
	if isRetry {
		l.maxAge.Store(0)
	} else {
		l.maxAge.CompareAndSwap(int64(MaxConnAge), int64(maxFailedConnAge))
	}
}

// prepareClose is for a connection that is about to be closed because its lifetime is over. After a failure, the
// connection is then reset. Failures can end each connection once a second, which would use up the local ports.
func (l *lifetime) prepareClose() {
	if l.maxAge.Load() < int64(MaxConnAge) {
		resetOnClose(l.socket)
	}
}
