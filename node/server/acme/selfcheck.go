package acme

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

const (
	// selfCheckTime is how long an order waits for the self-check to pass. It is enough for a load balancer that starts
	// after the nodes, and leaves the CA time to issue a first certificate within 30 s.
	selfCheckTime = 18 * time.Second
	// probeTimeout bounds one probe, because a firewall can drop its packets.
	probeTimeout = 3 * time.Second
	// probePause is the time between two probes.
	probePause = 500 * time.Millisecond
)

// selfCheck sends the challenge to the domain, as the CA will, until a node answers it. The CA validates only once, and
// counts a failure against a rate limit, so it must not be asked before the load balancer forwards to the nodes.
//
// After selfCheckTime, it returns the error of the last probe. That error does not mean that the CA will fail too: a
// node may be unable to reach its own public address, because of split DNS or a NAT without hairpinning.
func selfCheck(ctx context.Context, dial dns.DialFunc, domain string, challenge acme.Challenge) error {
	ctx, cancel := context.WithTimeout(ctx, selfCheckTime)
	defer cancel()

	for {
		probeCtx, cancelProbe := context.WithTimeout(ctx, probeTimeout)
		var err error
		if challenge.Type == acme.ChallengeTypeHTTP01 {
			err = probeHTTP(probeCtx, dial, domain, challenge)
		} else {
			err = probeTLS(probeCtx, dial, domain)
		}
		cancelProbe()

		if err == nil || !deadline.Sleep(ctx, probePause) {
			return err
		}
	}
}

// probeHTTP sends an http-01 challenge to the domain, and checks the response. Like the CA, it follows a redirect to
// HTTPS and accepts any certificate there. It follows no other redirect, because the domain may still be a stranger's.
func probeHTTP(ctx context.Context, dial dns.DialFunc, domain string, challenge acme.Challenge) error {
	const maxHeaderBytes = 64 << 10

	want := challenge.KeyAuthorization
	path := challenge.HTTP01ResourcePath()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+domain+path, nil)
	if err != nil {
		return err
	}

	transport := &http.Transport{
		DialContext:            dial,
		TLSClientConfig:        &tls.Config{InsecureSkipVerify: true}, //nolint:gosec // there may be no certificate yet
		DisableKeepAlives:      true,
		MaxResponseHeaderBytes: maxHeaderBytes,
	}
	defer transport.CloseIdleConnections() // also cancels a dial in progress

	followToHTTPS := func(next *http.Request, previous []*http.Request) error {
		target := next.URL.String()
		isSameOverHTTPS := target == "https://"+domain+path || target == "https://"+domain+":443"+path
		if !isSameOverHTTPS || len(previous) > 1 {
			return http.ErrUseLastResponse
		}
		return nil
	}
	resp, err := (&http.Client{Transport: transport, CheckRedirect: followToHTTPS}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(io.LimitReader(resp.Body, int64(len(want))))
	if err != nil {
		return err
	}
	if string(body) != want {
		return fmt.Errorf("port 80 responds with the status %d, and does not answer the challenge", resp.StatusCode)
	}
	return nil
}

// probeTLS sends a tls-alpn-01 challenge to the domain. A node completes such a handshake only if it has the token.
func probeTLS(ctx context.Context, dial dns.DialFunc, domain string) error {
	conn, err := dial(ctx, "tcp", net.JoinHostPort(domain, "443"))
	if err != nil {
		return err
	}
	defer conn.Close()

	client := tls.Client(conn, &tls.Config{
		ServerName:         domain,
		NextProtos:         []string{ChallengeProtocol},
		InsecureSkipVerify: true, //nolint:gosec // the answer to a challenge is self-signed
	})
	if err := client.HandshakeContext(ctx); err != nil {
		return err
	}
	if client.ConnectionState().NegotiatedProtocol != ChallengeProtocol {
		return fmt.Errorf("port 443 does not support the protocol %s", ChallengeProtocol)
	}
	return nil
}
