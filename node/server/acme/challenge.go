package acme

import (
	"context"
	"crypto/tls"
	"fmt"

	"golang.org/x/crypto/acme"
)

// The names of the two kinds of challenges (RFC 8737 and RFC 8555, section 8.3).
const (
	overTLS  = "tls-alpn-01"
	overHTTP = "http-01"
)

// ChallengeProtocol is the ALPN protocol of a challenge over TLS. It must be in the server's [tls.Config.NextProtos].
const ChallengeProtocol = acme.ALPNProto

// IsChallenge reports whether the client is a certificate authority that sends a challenge.
func IsChallenge(hello *tls.ClientHelloInfo) bool {
	return len(hello.SupportedProtos) == 1 && hello.SupportedProtos[0] == ChallengeProtocol
}

// answerTLS returns the special certificate that answers a tls-alpn-01 challenge (RFC 8737).
func (a *authority) answerTLS(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	token, err := a.tokens.get(hello.Context(), hello.ServerName)
	if err != nil {
		return nil, err
	}
	certificate, err := a.client.TLSALPN01ChallengeCert(token, hello.ServerName)
	return &certificate, err
}

// HTTPChallenge returns the response body for a request below /.well-known/acme-challenge/. It returns an error if the
// path does not have the token of the domain's latest challenge, or if the store cannot be read.
func (m *Manager) HTTPChallenge(ctx context.Context, domain, path string) (string, error) {
	a := m.authority.Load()
	token, err := a.tokens.get(ctx, domain)
	if err != nil {
		return "", err
	}

	if path != a.client.HTTP01ChallengePath(token) {
		return "", fmt.Errorf("the challenge for %q has a different token", domain)
	}
	return a.client.HTTP01ChallengeResponse(token)
}
