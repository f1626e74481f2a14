package config

import (
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// ServerTLS configures the certificates of the data port. Without a certificate, the port does not use TLS.
type ServerTLS struct {
	Certificate `yaml:",inline"`

	// Certificates are used for clients that ask for one of their host names. All others get the first certificate.
	Certificates []Certificate `yaml:"certificates" is:"off" required:"cert_file and key_file"`
	// ACME gets certificates automatically.
	ACME ACME `yaml:"acme" is:"off" required:"domains"`
	// ClientCAFile contains the PEM CA certificates that verify client certificates. Without it, clients send none.
	ClientCAFile string `yaml:"client_ca_file" is:"file"`
}

// ACME configures certificates that a certificate authority issues automatically, as Let's Encrypt does.
type ACME struct {
	// Domains each get a certificate of their own. A reload can change them; see [RestartRequired].
	Domains []string `yaml:"domains"`
	Email   string   `yaml:"email" needs:"domains"` // for notices from the certificate authority
	// DirectoryURL is the ACME server's directory. The default is Let's Encrypt.
	DirectoryURL string `yaml:"directory_url" needs:"domains"`
	// CAFile contains PEM certificates that verify the ACME server. By default, the system roots are used.
	CAFile string `yaml:"ca_file" is:"file" needs:"domains"`
	// StorageDir is where a node keeps its certificates and the account key, or in a cluster a copy of those in Redis.
	// The default is in the state directory.
	StorageDir string `yaml:"storage_dir" is:"file" needs:"domains"`
	// Profile selects one of the kinds of certificates that the certificate authority offers, such as shortlived.
	Profile string `yaml:"profile" needs:"domains"`
	// ExternalAccount names a customer of the certificate authority. ZeroSSL and Google Trust Services need it.
	ExternalAccount ExternalAccount `yaml:"external_account" is:"off" required:"key_id and hmac_key" needs:"domains"`
}

// ExternalAccount is the external account binding (EAB) that a certificate authority has given out.
type ExternalAccount struct {
	KeyID   string        `yaml:"key_id"`
	HMACKey secret.String `yaml:"hmac_key"` // in Base64
}

// Key decodes HMACKey. Certificate authorities show it in either alphabet of Base64, with or without padding.
func (c ExternalAccount) Key() ([]byte, error) {
	toURLAlphabet := strings.NewReplacer("+", "-", "/", "_", "=", "")

	key, err := base64.RawURLEncoding.DecodeString(toURLAlphabet.Replace(strings.TrimSpace(string(c.HMACKey))))
	if err != nil {
		return nil, check.Errorf("hmac_key", "must be in Base64, as the certificate authority shows it: %v", err)
	}
	return key, nil
}

// Validate returns all problems joined. Each is a [check.FieldError].
func (c ExternalAccount) Validate() error {
	_, err := c.Key()
	return errors.Join(
		err,
		check.If(c.KeyID == "" && c.HMACKey != "", "key_id", "must not be empty when hmac_key is set"),
		check.If(c.KeyID != "" && c.HMACKey == "", "hmac_key", "must not be empty when key_id is set"),
	)
}

// Validate returns all problems joined. Each is a [check.FieldError].
func (c ACME) Validate() error {
	var problems []error
	for i, domain := range c.Domains {
		hasOtherCharacters := strings.Trim(domain, "abcdefghijklmnopqrstuvwxyz0123456789-.") != ""
		hasSeveralLabels := strings.Contains(strings.Trim(domain, "."), ".")
		if hasOtherCharacters || !hasSeveralLabels || net.ParseIP(domain) != nil {
			problems = append(problems, check.Errorf(fmt.Sprintf("domains[%d]", i),
				"must be a domain in lower case such as api.example.com, without wildcards, got %q", domain))
		}
	}

	u, err := url.Parse(c.DirectoryURL)
	isHTTPS := err == nil && u.Scheme == "https" && u.Host != ""
	if c.DirectoryURL != "" && !isHTTPS {
		problems = append(problems,
			check.Errorf("directory_url", "must be an https URL, got %q", secret.InURL(c.DirectoryURL)))
	}

	_, err = c.Roots()
	problems = append(problems, err, check.Section("external_account", c.ExternalAccount.Validate()))
	return errors.Join(problems...)
}

// Roots reads CAFile. Without one, it returns nil.
func (c ACME) Roots() (*x509.CertPool, error) {
	roots, err := certfile.ReadRoots(c.CAFile)
	return roots, check.Section("ca_file", err)
}

// validateACME checks what other sections must contain for automatic certificates.
func (c *Config) validateACME() error {
	acme := c.Server.TLS.ACME
	if len(acme.Domains) == 0 {
		return nil
	}

	// Several nodes must share their certificates, or each would order its own. Nodes can also share a Redis without
	// gossip, so only storage_dir shows that a node with Redis is meant to keep its certificates to itself.
	joinsOthers := slices.ContainsFunc(c.Cluster.Join, func(addr string) bool { return addr != "" })
	mayHaveOthers := c.Redis.Enabled() || c.Redis.MinNodes > 1
	isSingle := !joinsOthers && (!mayHaveOthers || acme.StorageDir != "")
	if isSingle {
		return nil
	}

	const path = "server.tls.acme"
	return errors.Join(
		check.If(!c.Redis.Enabled(), path, "needs redis.addrs or redis.url, through which several nodes share their "+
			"certificates, because cluster.join is set or redis.min_nodes is above 1"),
		check.If(len(c.Cluster.SecretKey) == 0,
			path, "needs cluster.secret_key, which encrypts the private keys that nodes share in Redis"),
	)
}
