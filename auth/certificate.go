package auth

import (
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
)

// certificateIssuer stands for client certificates in a route's issuers setting.
const certificateIssuer = "client_certificates"

// errReservedUser means that a token or an authorization service names a user whose prefix is reserved for API keys or
// client certificates. Accepting it would let that source impersonate them.
var errReservedUser = fmt.Errorf("%w: user has the prefix %q or %q, which are for API keys and client certificates",
	ErrInvalid, revocation.APIKeyUser, revocation.CertificateUser)

func isReservedUser(user string) bool {
	return strings.HasPrefix(user, revocation.APIKeyUser) || strings.HasPrefix(user, revocation.CertificateUser)
}

// verifyCertificate returns the principal of a client certificate in DER. The TLS handshake has verified the
// certificate, but possibly long ago, so its validity period is checked again.
func (v *Verifier) verifyCertificate(raw []byte) (Principal, error) {
	now := v.now()
	key := cacheKey{kind: clientCertificate, digest: sha256.Sum256(raw)}
	version := cacheVersion{settings: v.settingsVersion} // certificates do not depend on the JWT keys
	if p, err := v.cache.get(key, version, now); !errors.Is(err, errNotCached) {
		return p, err
	}

	cert, err := x509.ParseCertificate(raw)
	if err != nil {
		return Principal{}, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if now.Before(cert.NotBefore) || now.After(cert.NotAfter) {
		return Principal{}, fmt.Errorf("%w: the client certificate has expired", ErrInvalid)
	}

	name := certificateName(cert)
	if name == "" {
		return Principal{}, fmt.Errorf("%w: the client certificate has no name", ErrInvalid)
	}

	settings := v.issuers[0] // its forward_claims and user_claim apply to certificates too
	claims := map[string]any{"sub": revocation.CertificateUser + name, "subject": cert.Subject.String()}
	claims[settings.userClaim] = revocation.CertificateUser + name
	id, err := v.identityOf(claims, settings, certificateIssuer)
	if err != nil {
		return Principal{}, err
	}
	v.keepClaims(&id, claims, claimSetOf(claims))
	id.issuedAt = toUnixMilli(cert.NotBefore)
	p := id.principal()

	v.cache.put(key, cacheResult{
		principal:  p,
		version:    version,
		validFrom:  toUnixMilli(cert.NotBefore),
		validUntil: toUnixMilli(cert.NotAfter),
	})
	return p, nil
}

// certificateName returns the common name, or the first URI or DNS name if there is none.
func certificateName(cert *x509.Certificate) string {
	switch {
	case cert.Subject.CommonName != "":
		return cert.Subject.CommonName
	case len(cert.URIs) > 0:
		return cert.URIs[0].String()
	case len(cert.DNSNames) > 0:
		return cert.DNSNames[0]
	}
	return ""
}
