//go:build linux

package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const (
	requestPath     = "/route/0/x"
	responseTimeout = time.Minute
)

// client sends the request of a feature, and checks each response. [benchenv.Load] cannot do that: it has no TLS, and
// accepts only a 200 of known length.
type client interface {
	send(requests int) error
	close()
}

func newClient(tb testing.TB, addr string, f feature) client {
	if f.protocol == tlsHTTP2 {
		return h2Client{tb: tb, addr: addr, feature: f}
	}

	request := []byte(f.request())
	var conns pool
	for range f.concurrency() {
		if f.protocol == webSocket {
			conns = append(conns, &webSocketConn{ctx: tb.Context(), addr: addr, message: []byte(f.response)})
		} else {
			conns = append(conns, &httpConn{ctx: tb.Context(), addr: addr, feature: f, request: request})
		}
	}
	return conns
}

// concurrency returns the number of requests in flight. With large bodies, a turn has too few requests for many.
func (f feature) concurrency() int {
	if len(f.upload)+len(f.response) >= 256*kib {
		return cmp.Or(f.inFlight, 8)
	}
	return cmp.Or(f.inFlight, 64)
}

// request returns the text of the request in HTTP/1.1.
func (f feature) request() string {
	if f.upload == "" {
		return fmt.Sprintf("GET %s HTTP/1.1\r\nHost: a\r\n%s\r\n", requestPath, f.headers)
	}
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: a\r\n%sContent-Type: application/json\r\n"+
		"Content-Length: %d\r\n\r\n%s", requestPath, f.headers, len(f.upload), f.upload)
}

// check returns an error unless the response is what the feature wants.
func (f feature) check(response *fasthttp.Response) error {
	wantStatus := http.StatusOK
	if f.want == refused {
		wantStatus = http.StatusTooManyRequests
	}
	if response.StatusCode() != wantStatus {
		return fmt.Errorf("got %.500q, want status %d", response, wantStatus)
	}

	body := response.Body()
	if f.want == compressed {
		var err error
		if body, err = response.BodyGunzip(); err != nil {
			return fmt.Errorf("got %.500q, want gzip: %w", response, err)
		}
	}
	if f.want != refused && string(body) != f.response {
		return fmt.Errorf("got %d bytes, %.200q, want the upstream's %d bytes", len(body), body, len(f.response))
	}
	return nil
}

// conn has one request in flight at a time. It connects when it is first used, and stays open between turns.
type conn interface {
	roundTrip() error
	close()
}

// pool is a client whose connections send their next request as soon as they have a response.
type pool []conn

func (p pool) send(requests int) error {
	var started atomic.Int64
	var senders sync.WaitGroup
	failures := make(chan error, len(p))
	for _, c := range p {
		senders.Go(func() {
			for started.Add(1) <= int64(requests) {
				if err := c.roundTrip(); err != nil {
					failures <- err
					return
				}
			}
		})
	}

	senders.Wait()
	close(failures)
	return <-failures
}

func (p pool) close() {
	for _, c := range p {
		c.close()
	}
}

// httpConn speaks HTTP/1.1.
type httpConn struct {
	ctx     context.Context
	addr    string
	feature feature
	request []byte

	conn     net.Conn // nil: not connected
	reader   bufio.Reader
	response fasthttp.Response
}

func (c *httpConn) roundTrip() error {
	if c.conn == nil {
		if err := c.connect(); err != nil {
			return err
		}
	}
	if c.feature.newConnection {
		defer c.close()
	}

	if err := c.conn.SetDeadline(time.Now().Add(responseTimeout)); err != nil {
		return err
	}
	if _, err := c.conn.Write(c.request); err != nil {
		return err
	}
	if err := c.response.Read(&c.reader); err != nil {
		return err
	}
	return c.feature.check(&c.response)
}

func (c *httpConn) connect() error {
	conn, err := new(net.Dialer).DialContext(c.ctx, "tcp", c.addr)
	if err != nil {
		return err
	}

	c.conn = conn
	if c.feature.protocol == tlsHTTP1 {
		// With a choice, the gateway would take a post-quantum key exchange that an older nginx lacks.
		c.conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}})
	}
	c.reader.Reset(c.conn)

	// Close it with a reset. Otherwise TIME_WAIT uses up the local ports.
	return conn.(*net.TCPConn).SetLinger(0)
}

func (c *httpConn) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

// webSocketConn sends a message, and waits for its echo.
type webSocketConn struct {
	ctx     context.Context
	addr    string
	message []byte

	conn *websocket.Conn // nil: not connected
}

func (c *webSocketConn) roundTrip() (err error) {
	ctx, cancel := context.WithTimeout(c.ctx, responseTimeout)
	defer cancel()

	if c.conn == nil {
		if c.conn, _, err = websocket.Dial(ctx, "ws://"+c.addr+requestPath, nil); err != nil {
			return err
		}
		c.conn.SetReadLimit(mib)
	}

	if err := c.conn.Write(ctx, websocket.MessageBinary, c.message); err != nil {
		return err
	}
	_, echo, err := c.conn.Read(ctx)
	if err == nil && string(echo) != string(c.message) {
		return fmt.Errorf("got an echo of %d bytes, want the message of %d bytes", len(echo), len(c.message))
	}
	return err
}

func (c *webSocketConn) close() {
	if c.conn != nil {
		_ = c.conn.CloseNow() // the proxy has been killed
	}
}

// h2Client runs h2load, because Go's HTTP/2 client is too slow to keep a proxy busy. Each turn has four handshakes.
type h2Client struct {
	tb      testing.TB
	addr    string
	feature feature
}

func (c h2Client) send(requests int) error {
	const connections = 4
	responses, bodyBytes := benchenv.RunH2Load(c.tb,
		"--requests", strconv.Itoa(requests),
		"--clients", strconv.Itoa(connections),
		"--max-concurrent-streams", strconv.Itoa(c.feature.concurrency()/connections),
		"--tls13-ciphers", "TLS_AES_128_GCM_SHA256", // as the gateway chooses
		"--groups", "X25519",
		"https://"+c.addr+requestPath)

	if want := requests * len(c.feature.response); responses != requests || bodyBytes != want {
		return fmt.Errorf("got %d responses with %d bytes, want %d with %d", responses, bodyBytes, requests, want)
	}
	return nil
}

func (h2Client) close() {}
