package node

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"

	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/tlslimit"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/server/acme"
)

// serverTLS returns the TLS configuration of the data port, or nil if no certificate is configured. A changed
// certificate file is used without a restart.
func (n *Node) serverTLS(cfg config.ServerTLS) (*tls.Config, error) {
	files, err := n.loadCertificates(cfg)
	if err != nil {
		return nil, err
	}
	n.certificateFiles = files
	n.registry.MustRegister(acme.Collector(n.certificateStatuses))

	n.certificates, err = n.newCertificateManager()
	if err != nil {
		return nil, fmt.Errorf("cannot use server.tls.acme: %w", err)
	}
	if len(files) == 0 && n.certificates == nil {
		return nil, nil // no TLS
	}

	tlsConfig := &tls.Config{
		MinVersion:     tls.VersionTLS12,
		NextProtos:     []string{"h2", "http/1.1"},
		GetCertificate: n.selectCertificate,
	}
	if n.certificates != nil {
		tlsConfig.NextProtos = append(tlsConfig.NextProtos, acme.ChallengeProtocol)
	}

	if cfg.ClientCAFile != "" {
		tlsConfig.ClientAuth = tls.VerifyClientCertIfGiven // routes decide whether they need a client certificate
		tlslimit.LimitClientCertificates(tlsConfig)

		// Look up the certificate authorities for each handshake, because a reload can change them.
		tlsConfig.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			current := tlsConfig.Clone()
			current.ClientCAs = n.pipeline.Snapshot().ClientCAs
			return current, nil
		}
	}
	return tlsConfig, nil
}

// selectCertificate returns the certificate for the host name that the client asks for (SNI). A certificate from ACME
// takes precedence over the certificate files. If nothing matches, the first file is the default.
func (n *Node) selectCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	files := n.certificateFiles

	if n.certificates != nil {
		if acme.IsChallenge(hello) {
			return n.certificates.Challenge(hello)
		}
		if certificate := n.certificates.Certificate(hello.ServerName); certificate != nil {
			return certificate, nil
		}
		if len(files) == 0 {
			return n.certificates.AnyCertificate(), nil
		}
	}

	for _, file := range files {
		certificate := file.Certificate()
		if len(files) > 1 && hello.SupportsCertificate(certificate) == nil {
			return certificate, nil
		}
	}
	return files[0].Certificate(), nil
}

// loadCertificates loads the certificate files that the configuration names.
func (n *Node) loadCertificates(cfg config.ServerTLS) ([]*certfile.Reloader, error) {
	var loaded []*certfile.Reloader
	for _, files := range append([]config.Certificate{cfg.Certificate}, cfg.Certificates...) {
		if files.CertFile == "" {
			continue
		}

		logReload := func(err error) {
			if err != nil {
				n.log.Error().
					Err(err).
					Str("file", files.CertFile).
					Msg("certificate reload failed, keeping current certificate")
				return
			}
			n.log.Info().Str("file", files.CertFile).Msg("certificate reloaded")
		}

		certificate, err := certfile.NewReloader(files.CertFile, files.KeyFile, logReload)
		if err != nil {
			return nil, fmt.Errorf("cannot use server.tls: %w", err)
		}
		loaded = append(loaded, certificate)
	}
	return loaded, nil
}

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

	opts := acme.Options{
		Domains:      acmeConfig.Domains,
		Email:        acmeConfig.Email,
		DirectoryURL: acmeConfig.DirectoryURL,
		Roots:        roots,
		HasHTTPPort:  cfg.Server.HTTPPort != 0,
		Dial:         n.options.DialDomain,
		Log:          n.log,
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

// certificateStatuses describes the certificates of the data port.
func (n *Node) certificateStatuses() []acme.Status {
	all := []acme.Status{}
	for _, c := range n.certificateFiles {
		all = append(all, acme.StatusOf(c.Certificate()))
	}
	if n.certificates != nil {
		all = append(all, n.certificates.Statuses()...)
	}
	return all
}
