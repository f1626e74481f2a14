package node

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/node/server/acme"
)

// newCertificateManager returns the manager that orders certificates with ACME, or nil if no domains are configured.
func (n *Node) newCertificateManager() (*acme.Manager, error) {
	cfg := n.pipeline.Snapshot().Config
	acmeConfig := cfg.Server.TLS.ACME
	if len(acmeConfig.Domains) == 0 {
		return nil, nil // there is none
	}

	roots, err := acmeConfig.Roots()
	if err != nil {
		return nil, err
	}
	hmacKey, err := acmeConfig.ExternalAccount.Key()
	if err != nil {
		return nil, err
	}

	opts := acme.Options{
		Domains:         acmeConfig.Domains,
		Email:           acmeConfig.Email,
		DirectoryURL:    acmeConfig.DirectoryURL,
		Roots:           roots,
		Profile:         acmeConfig.Profile,
		ExternalAccount: acme.ExternalAccount{KeyID: acmeConfig.ExternalAccount.KeyID, HMACKey: hmacKey},
		HasHTTPPort:     cfg.Server.HTTPPort != 0,
		Dial:            n.options.DialDomain,
		Log:             n.log,
	}

	dir := acmeConfig.StorageDir
	if dir == "" && n.state.Dir() != "" {
		dir = filepath.Join(n.state.Dir(), "certificates")
	}

	if n.shared.store != nil {
		n.storeCertificatesInRedis(&opts, dir, cfg.Cluster.SecretKey)
		return acme.New(opts)
	}

	// A single node that kept its certificates only in memory would order new ones at each start, until the certificate
	// authority refuses.
	if dir == "" {
		return nil, fmt.Errorf("a single node needs a directory for its certificates; set server.state_dir: %w",
			n.state.Err())
	}
	if err := n.storeCertificatesInDirectory(&opts, dir, cfg.Cluster.SecretKey); err != nil {
		return nil, fmt.Errorf("cannot keep certificates in %s; storage_dir can name another directory: %w", dir, err)
	}
	return acme.New(opts)
}

// storeCertificatesInRedis lets the nodes share their certificates. Unless dir is "", it gets a copy. Both are
// encrypted.
func (n *Node) storeCertificatesInRedis(opts *acme.Options, dir string, keys cluster.Keys) {
	values := redisclient.Values{Client: n.redis}
	opts.Values = sealed.Store{Values: values, Keyring: &n.shared.keyring}
	opts.Locks = values
	opts.Key = keys[0]
	opts.IsCluster = true

	if dir != "" {
		opts.Disk = acme.NewEncryptedDirectory(dir, &n.shared.keyring)
		opts.Plain = acme.NewDirectory(dir)
	}
}

// storeCertificatesInDirectory lets a single node keep everything in dir. With keys, the files are encrypted like the
// copy of a node in a cluster.
func (n *Node) storeCertificatesInDirectory(opts *acme.Options, dir string, keys cluster.Keys) error {
	if len(keys) == 0 {
		directory, key, err := acme.OpenDirectory(dir)
		opts.Values = directory
		opts.Locks = directory
		opts.Disk = directory
		opts.Key = key
		return err
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	directory := acme.NewDirectory(dir)
	opts.Values = sealed.Store{Values: directory, Keyring: &n.shared.keyring}
	opts.Locks = directory
	opts.Disk = opts.Values
	opts.Plain = directory
	opts.Key = keys[0]
	opts.IsCluster = true
	return n.shared.keyring.Use(keys)
}

// useCertificateKeys replaces the keys that encrypt the certificates, and from which the ACME account is derived.
func (n *Node) useCertificateKeys(keys cluster.Keys) error {
	if n.certificates == nil || len(keys) == 0 { // a reload can neither add the first key nor remove the last one
		return nil
	}

	if err := n.shared.keyring.Use(keys); err != nil {
		return err
	}
	n.certificates.ReencryptDisk()
	return n.certificates.UseKey(keys[0])
}

// renewCertificate responds to POST /certificates/renew.
func (n *Node) renewCertificate(ctx context.Context, domain string) (acme.Status, error) {
	if n.certificates == nil {
		return acme.Status{}, acme.ErrUnknownDomain
	}
	return n.certificates.Renew(ctx, domain)
}
