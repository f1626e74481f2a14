package pool

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// errCannotConnect means that a dial has failed before its TLS handshake.
var errCannotConnect = errors.New("cannot connect")

// connector holds a pool's connections that use one set of TLS settings. Routes with different settings must not share
// connections. A route would otherwise act with another route's client certificate, or use a server that its own CA
// file does not trust.
type connector struct {
	tls        *tls.Config                      // nil for clear text
	err        error                            // why tls is unusable; every dial fails with it
	transports map[*Backend]transport.Transport // guarded by Pool.mu
}

// connectorKey identifies a connector. It includes the contents of the CA file, so that a reload creates a new
// connector if the file has changed.
type connectorKey struct {
	settings TLSConfig
	roots    string
}

func (p *Pool) newConnector(settings TLSConfig) *connector {
	c := &connector{transports: map[*Backend]transport.Transport{}}
	if !p.Address.TLS {
		return c
	}

	log := p.env.Log.With().Str("upstream", p.Name).Logger()
	c.tls, c.err = settings.load(p.env.TLS, func(err error) {
		if err != nil {
			log.Error().Err(err).Msg("client certificate reload failed, keeping current certificate")
		} else {
			log.Info().Msg("client certificate reloaded")
		}
	})
	if c.err != nil {
		log.Error().Err(c.err).Msg("cannot configure upstream TLS")
	}

	// All connectors would share the session cache of the base configuration, and a resumed session keeps the client
	// certificate of the route that began it.
	c.tls.ClientSessionCache = nil

	c.tls.ServerName = cmp.Or(settings.ServerName, p.Address.Host)
	c.tls.NextProtos = []string{"http/1.1"}
	if p.Address.HTTP2 {
		c.tls.NextProtos = []string{"h2"}
	}
	return c
}

// Transport returns the transport for one of the pool's backends, with the route's TLS settings. It takes a lock, so
// callers should keep the result.
func (u *Upstream) Transport(b *Backend) transport.Transport {
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.connector.transports[b] == nil {
		u.connector.transports[b] = u.newTransport(b, u.connector, u.settings.connections.idleTimeout())
	}
	return u.connector.transports[b]
}

func (p *Pool) newTransport(b *Backend, c *connector, maxIdle time.Duration) transport.Transport {
	options := p.env.transport
	options.Addr = b.Addr
	options.Scheme = p.Address.Scheme()
	options.MaxIdle = maxIdle
	options.Rand = p.env.Rand
	options.Dial = func(timeout time.Duration) (net.Conn, net.Conn, error) {
		conn, socket, err := p.dial(b, c, timeout)
		if err == nil {
			b.evidence.addConnection()
		}
		return conn, socket, err
	}

	if p.Address.HTTP2 {
		return transport.NewHTTP2(options)
	}
	return transport.NewHTTP1(options)
}

// dial opens a connection, including its TLS handshake. It also returns the underlying TCP socket.
func (p *Pool) dial(b *Backend, c *connector, timeout time.Duration) (conn, socket net.Conn, err error) {
	if c.err != nil {
		return nil, nil, c.err
	}

	ctx, cancel := context.WithTimeout(p.env.ctx, timeout)
	defer cancel()

	dial := p.env.Dial
	if p.Address.isProxied {
		dial = p.env.dialThroughProxy
	}
	socket, err = dial(ctx, "tcp", b.Addr)
	if err != nil {
		p.checkFamily()
		return nil, nil, fmt.Errorf("%w to %s: %w", errCannotConnect, b.Addr, err)
	}
	b.connectedAt.Store(new(b.now()))

	if c.tls == nil {
		return rawsock.Wrap(socket), socket, nil
	}

	secure := tls.Client(rawsock.Wrap(socket), c.tls)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = socket.Close()
		err = certfile.WithAdvice(err, "upstream_tls.ca_file or, for forward_auth, in "+certfile.SystemRoots)
		return nil, nil, fmt.Errorf("TLS handshake with %s failed: %w", b.Addr, err)
	}
	if p.Address.HTTP2 && secure.ConnectionState().NegotiatedProtocol != "h2" {
		_ = socket.Close()
		return nil, nil, fmt.Errorf("%s does not support HTTP/2", b.Addr)
	}
	return secure, socket, nil
}
