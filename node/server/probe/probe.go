// Package probe checks that the load balancer in front of the nodes still passes connections to them. Without that
// check, the nodes cannot tell a dead load balancer from a quiet night.
//
// A [Monitor] sends a request through the load balancer every three seconds, on a new connection. Three failures in a
// row make the load balancer count as down, and one success as up, as with HAProxy's "fall 3 rise 1". The result is
// only reported: if it changed /ready, an outage of the load balancer would also take the nodes out of service.
//
// The request is OPTIONS *, the ping of HTTP (RFC 9110 section 9.3.7), which no route can match. Whichever node gets it
// responds with 204 and repeats its X-Request-ID. Package server does that before the pipeline can count it as traffic.
//
// The probe takes the nodes' way to the load balancer, not the clients'. So it cannot see public DNS, a firewall or a
// published port.
package probe

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

// RequestID is the X-Request-ID of a probe and of its response.
const RequestID = "load-balancer-probe"

// errTimeout is the error of a probe that has run out of time, in whichever step.
var errTimeout = fmt.Errorf("no response within %s", timeout)

// errClosed is the error of a probe for which a TCP load balancer has found no node.
var errClosed = errors.New("the connection was closed without a response")

// maxResponseBytes bounds how much of a response header is read, because any server may be listening at the address.
const maxResponseBytes = 1 << 20

// Target is an address that leads to the data port of a node.
type Target struct {
	Addr   string // host:port
	HasTLS bool
	Dial   dns.DialFunc
}

// Send sends a request without a body on a new connection, and returns the status and the header of the response. It
// uses no proxy and follows no redirect.
func (t Target) Send(ctx context.Context, method, path string, header http.Header) (int, http.Header, error) {
	socket, err := t.Dial(ctx, "tcp", t.Addr)
	if err != nil {
		return 0, nil, err
	}
	defer socket.Close()

	stop := context.AfterFunc(ctx, func() { _ = socket.SetDeadline(time.Now()) }) // fails only if it is closed
	defer stop()

	request := &http.Request{Method: method, URL: &url.URL{Host: t.Addr, Path: path}, Header: header, Close: true}
	conn := socket
	if t.HasTLS {
		// Skip verification, because the certificate is not issued for an internal address, and is self-signed until
		// ACME has delivered one. That is safe, because neither the request nor the response has a secret.
		secure := tls.Client(socket, &tls.Config{ServerName: request.URL.Hostname(), InsecureSkipVerify: true})
		if err := secure.Handshake(); err != nil {
			return 0, nil, err
		}
		conn = secure
	}

	if err := request.Write(conn); err != nil {
		return 0, nil, err
	}
	response, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxResponseBytes)), request)
	if err != nil {
		return 0, nil, err
	}
	return response.StatusCode, response.Header, nil
}

// probe returns nil if a gateway responds at the target.
func (t Target) probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	status, header, err := t.Send(ctx, http.MethodOptions, "*", http.Header{"X-Request-Id": {RequestID}})
	if err != nil {
		if deadline, _ := ctx.Deadline(); !time.Now().Before(deadline) { // a dial can notice that before ctx does
			return errTimeout
		}
		return simplify(err)
	}

	if status != http.StatusNoContent || header.Get("X-Request-Id") != RequestID {
		return fmt.Errorf("got a response with status %d, which is not a gateway's answer to the probe", status)
	}
	return nil
}

// simplify returns the error of a connection as the status shows it, after the address.
func simplify(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errClosed
	}
	if opErr, ok := errors.AsType[*net.OpError](err); ok && opErr.Addr != nil {
		return opErr.Err // without the addresses, of which the local one differs for each probe
	}
	return err
}
