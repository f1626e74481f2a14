package acme

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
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
func (a *authority) selfCheck(ctx context.Context, domain, token string) error {
	ctx, cancel := context.WithTimeout(ctx, selfCheckTime)
	defer cancel()

	for {
		probeCtx, cancelProbe := context.WithTimeout(ctx, probeTimeout)
		var err error
		if a.challengeType == overHTTP {
			err = a.probeHTTP(probeCtx, domain, token)
		} else {
			err = a.probeTLS(probeCtx, domain)
		}
		cancelProbe()

		if err == nil || !deadline.Sleep(ctx, probePause) {
			return err
		}
	}
}

// probeHTTP sends an http-01 challenge to the domain, and checks the response. It follows no redirect.
func (a *authority) probeHTTP(ctx context.Context, domain, token string) error {
	const maxHeaderBytes = 64 << 10

	want, err := a.client.HTTP01ChallengeResponse(token)
	if err != nil {
		return err
	}
	url := "http://" + domain + a.client.HTTP01ChallengePath(token)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}

	transport := &http.Transport{DialContext: a.dial, DisableKeepAlives: true, MaxResponseHeaderBytes: maxHeaderBytes}
	defer transport.CloseIdleConnections() // also cancels a dial in progress
	resp, err := transport.RoundTrip(req)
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
func (a *authority) probeTLS(ctx context.Context, domain string) error {
	conn, err := a.dial(ctx, "tcp", net.JoinHostPort(domain, "443"))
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
