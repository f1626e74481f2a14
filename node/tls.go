package node

import (
	"crypto/tls"
	"fmt"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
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
