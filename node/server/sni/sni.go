// Package sni selects the best certificate for the host name that a TLS client asks for (Server Name Indication,
// RFC 6066).
//
// Among the certificates that cover the name, the first of these rules that makes a difference decides:
//
//  1. The client supports the certificate's key, such as ECDSA or RSA.
//  2. The certificate is valid: neither expired nor from the future.
//  3. It has the exact name, and not only a wildcard.
//  4. It comes earlier in the list.
//
// The time of expiry breaks no tie, because a long-lived certificate of a private certificate authority would then
// replace one that browsers trust.
//
// The search is linear, and there is no index that a renewal or an expiry could leave stale. That suits the hundreds of
// certificates that a configuration file can list. All certificates must have their Leaf.
package sni

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
	"time"
)

// The rank of a certificate is the sum of these weights. Each one outweighs all that follow it.
const (
	weightSupported = 8
	weightValid     = 4
	weightExact     = 2
	weightCovers    = 1
)

// Select returns the best certificate for a client, or nil if none covers the name that it asks for.
func Select(hello *tls.ClientHelloInfo, certificates []*tls.Certificate, now time.Time) *tls.Certificate {
	// No host has a longer name (RFC 1035). A client can send 16 kB, which would be parsed again for each certificate.
	const maxNameBytes = 254
	if len(hello.ServerName) > maxNameBytes {
		return nil
	}

	isSupported := func(certificate *tls.Certificate) bool { return hello.SupportsCertificate(certificate) == nil }
	return best(hello.ServerName, certificates, isSupported, now)
}

// Served returns the certificates that [Select] can return for a name, which is the best one for each type of key. The
// name can be a wildcard.
func Served(name string, certificates []*tls.Certificate, now time.Time) []*tls.Certificate {
	var served []*tls.Certificate
	seen := map[x509.PublicKeyAlgorithm]bool{}
	for _, certificate := range certificates {
		keyType := certificate.Leaf.PublicKeyAlgorithm
		if seen[keyType] {
			continue
		}
		seen[keyType] = true

		hasKeyType := func(other *tls.Certificate) bool { return other.Leaf.PublicKeyAlgorithm == keyType }
		if found := best(name, certificates, hasKeyType, now); found != nil && hasKeyType(found) {
			served = append(served, found)
		}
	}
	return served
}

func best(
	name string, certificates []*tls.Certificate, isSupported func(*tls.Certificate) bool, now time.Time,
) *tls.Certificate {
	isName := func(other string) bool { return strings.EqualFold(other, name) }

	var found *tls.Certificate
	highestRank := 0
	for _, certificate := range certificates {
		leaf := certificate.Leaf
		if leaf.VerifyHostname(name) != nil {
			continue
		}

		rank := weightCovers
		if isSupported(certificate) {
			rank += weightSupported
		}
		if !now.Before(leaf.NotBefore) && !now.After(leaf.NotAfter) {
			rank += weightValid
		}
		if slices.ContainsFunc(leaf.DNSNames, isName) {
			rank += weightExact
		}

		if rank > highestRank {
			found = certificate
			highestRank = rank
		}
	}
	return found
}
