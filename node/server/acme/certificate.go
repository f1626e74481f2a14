package acme

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
)

// maxClockSkew is how far ahead the NotBefore of a certificate can be. It covers a clock in the wrong time zone.
const maxClockSkew = 24 * time.Hour

// rankPrefix begins the last line of a stored certificate if its rank differs from its NotBefore. Readers of PEM skip
// such text.
const rankPrefix = "Rank: "

// certificate is a certificate from the CA, with its private key.
type certificate struct {
	*tls.Certificate

	// rank decides between two certificates for a domain: the later one wins. It is NotBefore, unless that is not after
	// the rank of the predecessor. Some CAs give all certificates of a day the same NotBefore.
	rank time.Time
}

// successor returns a new certificate with a rank that makes it replace old, which can be nil.
func successor(old *certificate, ordered *tls.Certificate) *certificate {
	c := &certificate{Certificate: ordered, rank: ordered.Leaf.NotBefore}
	if !c.isNewerThan(old) {
		c.rank = old.rank.Add(time.Second)
	}
	return c
}

// isNewerThan reports whether c was issued after other. A nil certificate is older than any other.
func (c *certificate) isNewerThan(other *certificate) bool {
	return c != nil && (other == nil || c.rank.After(other.rank))
}

// checkUsable returns an error if a node must not serve the certificate for the domain. A certificate from the future
// would stay for good, because no renewal is newer.
func (c *certificate) checkUsable(domain string) error {
	if time.Until(c.Leaf.NotBefore) > maxClockSkew {
		notBefore := c.Leaf.NotBefore.Format(time.RFC3339)
		return fmt.Errorf("the certificate is not valid before %s; check the clock of the node", notBefore)
	}
	return c.Leaf.VerifyHostname(domain)
}

// serial returns the serial number in hexadecimal, or "" if c is nil.
func (c *certificate) serial() string {
	if c == nil {
		return ""
	}
	return c.Leaf.SerialNumber.Text(16)
}

// expiry returns when the certificate expires, or the zero time if c is nil.
func (c *certificate) expiry() time.Time {
	if c == nil {
		return time.Time{}
	}
	return c.Leaf.NotAfter
}

func (c *certificate) lifetime() time.Duration { return c.Leaf.NotAfter.Sub(c.Leaf.NotBefore) }

// encode returns the private key and the chain in PEM, and the rank.
func (c *certificate) encode() ([]byte, error) {
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		return nil, err
	}

	out := encodeKey(key)
	for _, der := range c.Certificate.Certificate {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	if !c.rank.Equal(c.Leaf.NotBefore) {
		out = fmt.Appendln(out, rankPrefix+c.rank.UTC().Format(time.RFC3339))
	}
	return out, nil
}

// encodeKey returns a key in PKCS #8 as PEM.
func encodeKey(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

// parseKeyPair is like [tls.X509KeyPair], but does not skip a block of the chain that is cut off or damaged.
func parseKeyPair(chain, key []byte) (tls.Certificate, error) {
	for _, block := range certfile.Blocks(chain) {
		if block.Err != nil {
			return tls.Certificate{}, fmt.Errorf("the block in line %d %w", block.Line, block.Err)
		}
	}
	return tls.X509KeyPair(chain, key)
}

// decode is the inverse of [certificate.encode]. It returns nil for invalid input.
func decode(text []byte) *certificate {
	pair, err := parseKeyPair(text, text)
	if err != nil {
		return nil
	}
	c := &certificate{Certificate: &pair, rank: pair.Leaf.NotBefore}

	_, line, _ := bytes.Cut(text, []byte("\n"+rankPrefix))
	if rank, err := time.Parse(time.RFC3339, string(bytes.TrimSpace(line))); err == nil {
		c.rank = rank
	}
	return c
}
