package acme

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"fmt"

	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"
)

// ChallengeProtocol is the ALPN protocol of a challenge over TLS. It must be in the server's [tls.Config.NextProtos].
const ChallengeProtocol = acmez.ACMETLS1Protocol

// IsChallenge reports whether the client is a certificate authority that sends a challenge.
func IsChallenge(hello *tls.ClientHelloInfo) bool {
	return len(hello.SupportedProtos) == 1 && hello.SupportedProtos[0] == ChallengeProtocol
}

// Challenge returns the certificate that answers a tls-alpn-01 challenge (RFC 8737). Call it for a handshake for which
// [IsChallenge] is true.
func (m *Manager) Challenge(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	byDomain, err := m.tokens.get(hello.Context())
	if err != nil {
		return nil, err
	}
	token, isExpected := byDomain[hello.ServerName]
	if !isExpected {
		return nil, fmt.Errorf("no challenge is expected for %q", hello.ServerName)
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader) // the default of acmez is much slower
	if err != nil {
		return nil, err
	}
	challenge := acme.Challenge{
		Identifier:       acme.Identifier{Type: "dns", Value: hello.ServerName},
		KeyAuthorization: m.keyAuthorization(token),
	}
	return acmez.TLSALPN01ChallengeCertWithSigner(challenge, key)
}

// HTTPChallenge returns the answer to the http-01 challenge with this token (RFC 8555, section 8.3). It returns false
// if no node expects that challenge, or if the store cannot be read. The host does not matter, because a CDN can
// redirect the challenge or change its Host header.
func (m *Manager) HTTPChallenge(ctx context.Context, token string) (answer string, isExpected bool) {
	byDomain, _ := m.tokens.get(ctx) // the status reports a store that fails
	for _, stored := range byDomain {
		if stored.Token == token {
			return m.keyAuthorization(stored), true
		}
	}
	return "", false
}

// keyAuthorization returns the answer to a challenge. It names the account of the node that orders, which differs from
// this node's while the cluster key is being rotated.
func (m *Manager) keyAuthorization(token storedToken) string {
	return token.Token + "." + cmp.Or(token.Thumbprint, m.authority.Load().thumbprint)
}
