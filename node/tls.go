package node

import (
	"crypto/tls"
	"errors"
	"fmt"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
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
	n.registry.MustRegister(acme.Collector(n.expiries))
	if n.certificates, err = n.newCertificateManager(); err != nil {
		return nil, fmt.Errorf("cannot use server.tls.acme: %w", err)
	}
	if len(files) == 0 && n.certificates == nil {
		return nil, nil //nolint:nilnil // no TLS
	}
	out := &tls.Config{
		MinVersion:     tls.VersionTLS12,
		NextProtos:     []string{"h2", "http/1.1"},
		GetCertificate: n.selectCertificate,
	}
	if n.certificates != nil {
		out.NextProtos = append(out.NextProtos, acme.ChallengeProtocol)
	}
	if cfg.ClientCAFile != "" {
		out.ClientAuth = tls.VerifyClientCertIfGiven // routes decide whether they need one
		out.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			current := out.Clone()
			current.ClientCAs = n.pipeline.Snapshot().ClientCAs
			return current, nil
		}
	}
	return out, nil
}

// selectCertificate returns the certificate for the host name that the client asks for.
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
	for _, c := range files {
		if certificate := c.Certificate(); len(files) > 1 && hello.SupportsCertificate(certificate) == nil {
			return certificate, nil
		}
	}
	return files[0].Certificate(), nil
}

// loadCertificates loads the certificates that the configuration names.
func (n *Node) loadCertificates(cfg config.ServerTLS) ([]*certfile.Reloader, error) {
	var loaded []*certfile.Reloader
	for _, files := range append([]config.Certificate{cfg.Certificate}, cfg.Certificates...) {
		if files.CertFile == "" {
			continue
		}
		certificate, err := certfile.NewReloader(files.CertFile, files.KeyFile, func(err error) {
			if err != nil {
				n.log.Error().Err(err).Str("file", files.CertFile).Msg("certificate reload failed, keeping current certificate")
				return
			}
			n.log.Info().Str("file", files.CertFile).Msg("certificate reloaded")
		})
		if err != nil {
			return nil, fmt.Errorf("cannot use server.tls: %w", err)
		}
		loaded = append(loaded, certificate)
	}
	return loaded, nil
}

// newCertificateManager returns nil if no certificates are ordered automatically.
func (n *Node) newCertificateManager() (*acme.Manager, error) {
	cfg := n.pipeline.Snapshot().Config
	if len(cfg.Server.TLS.ACME.Domains) == 0 {
		return nil, nil //nolint:nilnil // there is none
	}
	c := cfg.Server.TLS.ACME
	o := acme.Options{
		Domains:      c.Domains,
		Email:        c.Email,
		DirectoryURL: c.DirectoryURL,
		CAFile:       c.CAFile,
		HasHTTPPort:  cfg.Server.HTTPPort != 0,
		Log:          n.log,
	}
	if c.StorageDir != "" {
		directory, key, err := acme.OpenDirectory(c.StorageDir)
		if err != nil {
			return nil, check.Section("storage_dir", err)
		}
		o.Values = directory
		o.Locks = directory
		o.Key = key
		return acme.New(o)
	}
	if n.shared.store == nil {
		return nil, errors.New("both Redis and cluster.secret_key are required")
	}
	values := redisclient.Values{Client: n.redis}
	o.Values = sealed.Store{Values: values, Keyring: &n.shared.keyring}
	o.Locks = values
	o.Key = cfg.Cluster.SecretKey[0]
	return acme.New(o)
}

// expiries returns when the certificates of the data port expire.
func (n *Node) expiries() []acme.Expiry {
	all := []acme.Expiry{}
	for _, c := range n.certificateFiles {
		all = append(all, acme.ExpiryOf(c.Certificate()))
	}
	if n.certificates != nil {
		all = append(all, n.certificates.Expiries()...)
	}
	return all
}
