package pool

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// maxConnectResponse limits the response header of a forward proxy, in bytes.
const maxConnectResponse = 16 << 10

// staleDNSDelay is how long a new connection waits for the DNS lookup of the HTTPS proxy's name. After that, it uses
// the addresses from the previous lookup. The delay is short enough to leave a health check most of its default timeout
// of one second.
const staleDNSDelay = 250 * time.Millisecond

// usesProxy reports whether HTTPS_PROXY is set, and NO_PROXY does not exclude an address. As in net/http, localhost and
// loopback addresses are always excluded.
func (e *environment) usesProxy(a Address) bool {
	// Use package httpproxy only to evaluate NO_PROXY, and give it a placeholder instead of the real HTTPS_PROXY. It
	// treats an invalid proxy URL as no proxy, so requests would silently bypass the proxy instead of failing.
	rules := *e.Proxy
	rules.HTTPSProxy = "proxy"
	proxy, _ := rules.ProxyFunc()(&url.URL{Scheme: "https", Host: a.hostPort(a.Host)})

	return e.Proxy.HTTPSProxy != "" && proxy != nil
}

// proxyURL parses HTTPS_PROXY.
func (e *environment) proxyURL() (*url.URL, error) {
	raw := e.Proxy.HTTPSProxy
	if !strings.Contains(raw, "://") {
		raw = "http://" + raw
	}

	// The error from url.Parse is not passed on, because it would quote the password.
	proxy, err := url.Parse(raw)
	isHTTP := err == nil && proxy.Scheme == "http" && proxy.Hostname() != ""

	// If the URL has an "@" but no user was parsed, the password probably contains an unescaped character such as "/"
	// or "#". The parser has then mistaken the text before that character for the host.
	isMisparsed := isHTTP && proxy.User == nil && strings.Contains(raw, "@")

	if !isHTTP || isMisparsed {
		return nil, fmt.Errorf(
			"HTTPS_PROXY must be http://[user:password@]host[:port] with special characters percent-encoded, got %q",
			secret.InURL(raw))
	}
	return proxy, nil
}

// prefetchProxy looks up the name of the proxy before a request needs it.
func (e *environment) prefetchProxy() {
	proxy, err := e.proxyURL()
	if err != nil {
		return // dialThroughProxy reports the error
	}
	e.resolver.Prefetch(proxy.Hostname())
}

// dialThroughProxy opens a tunnel to host:port (RFC 9110, section 9.3.6). The proxy resolves the name.
func (e *environment) dialThroughProxy(ctx context.Context, _, target string) (net.Conn, error) {
	proxy, err := e.proxyURL()
	if err != nil {
		return nil, err
	}

	addr := net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), "80"))
	conn, err := e.resolver.Dialer(e.Dial)(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("HTTPS_PROXY %s: %w", addr, err)
	}

	// Closing the connection interrupts requestTunnel when ctx is done.
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	err = requestTunnel(conn, target, proxy.User)
	wasInterrupted := !stop()
	if wasInterrupted {
		err = ctx.Err()
	}
	if err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("HTTPS_PROXY %s: CONNECT failed: %w", addr, err)
	}
	return conn, nil
}

// requestTunnel sends CONNECT and reads the response. The user may be nil.
func requestTunnel(conn net.Conn, target string, user *url.Userinfo) error {
	req := &http.Request{
		Method: http.MethodConnect,
		URL:    &url.URL{Opaque: target},
		Host:   target,
		Header: http.Header{},
	}
	if user != nil {
		password, _ := user.Password()
		credentials := base64.StdEncoding.EncodeToString([]byte(user.Username() + ":" + password))
		req.Header.Set("Proxy-Authorization", "Basic "+credentials)
	}
	if err := req.Write(conn); err != nil {
		return err
	}

	// Read the proxy's response header one byte at a time, so as not to read past its end. The upstream's first bytes
	// can follow immediately, because an HTTP/2 server does not wait for its client, and a buffered reader would
	// swallow them.
	var head []byte
	next := make([]byte, 1)
	for !bytes.HasSuffix(head, []byte("\r\n\r\n")) && len(head) < maxConnectResponse {
		if _, err := io.ReadFull(conn, next); err != nil {
			return err
		}
		head = append(head, next[0])
	}

	headReader := bufio.NewReader(bytes.NewReader(head))
	resp, err := http.ReadResponse(headReader, req) // it reads from memory, so the body needs no Close
	switch {
	case err != nil:
		return errors.New("the response is not valid HTTP")
	case resp.StatusCode/100 != 2:
		return fmt.Errorf("status %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return nil
}
