package node

import (
	"crypto/tls"
	"fmt"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/tlslimit"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/server/acme"
	"github.com/go-api-gateway-pro/gateway/node/server/sni"
	"github.com/go-api-gateway-pro/gateway/node/server/tickets"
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

	if err := n.buildTickets(); err != nil {
		return nil, err
	}
	n.tickets.Configure(tlsConfig)

	if cfg.ClientCAFile != "" {
		tlsConfig.ClientAuth = tls.VerifyClientCertIfGiven // routes decide whether they need a client certificate

		// Look up the certificate authorities for each handshake, because a reload can change them.
		tlsConfig.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			current := tlsConfig.Clone()
			current.ClientCAs = n.pipeline.Snapshot().ClientCAs
			n.tickets.Configure(current)
			tlslimit.LimitClientCertificates(current)
			return current, nil
		}
	}
	return tlsConfig, nil
}

// buildTickets creates the keyring for session tickets, and shares it with the other nodes.
func (n *Node) buildTickets() error {
	n.tickets = tickets.New(n.options.Now)
	if err := n.tickets.UseSecrets(n.pipeline.Snapshot().Config.Cluster.SecretKey); err != nil {
		return err
	}

	n.tickets.SetBroadcast(n.cluster.AddState("tickets", n.tickets))
	return nil
}

// selectCertificate returns the best certificate for the host name that the client asks for, see package sni.
func (n *Node) selectCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	manager := n.certificates
	if manager == nil && len(n.certificateFiles) == 1 {
		return n.certificateFiles[0].Certificate(), nil
	}
	if manager != nil && acme.IsChallenge(hello) {
		return manager.Challenge(hello)
	}

	files := n.fileCertificates()
	if best := sni.Select(hello, n.candidates(hello.ServerName, files), time.Now()); best != nil {
		return best, nil
	}

	if manager != nil {
		// The default would show the clients of a domain that waits for its certificate the name of another domain.
		if placeholder := manager.Placeholder(hello.ServerName); placeholder != nil {
			return placeholder, nil
		}
		if len(files) == 0 {
			return manager.AnyCertificate(), nil
		}
	}

	// The default is the first file. A client that names no host gets the first one that it supports.
	for _, certificate := range files {
		if hello.ServerName == "" && hello.SupportsCertificate(certificate) == nil {
			return certificate, nil
		}
	}
	return files[0], nil
}

// fileCertificates returns the current certificate of each file, in the order of the configuration.
func (n *Node) fileCertificates() []*tls.Certificate {
	certificates := make([]*tls.Certificate, len(n.certificateFiles))
	for i, file := range n.certificateFiles {
		certificates[i] = file.Certificate()
	}
	return certificates
}

// candidates returns the certificates that compete for a name. One from ACME comes before the files, so it wins a tie.
func (n *Node) candidates(name string, files []*tls.Certificate) []*tls.Certificate {
	if n.certificates == nil {
		return files
	}
	if ordered := n.certificates.Certificate(name); ordered != nil {
		return append([]*tls.Certificate{ordered}, files...)
	}
	return files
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

// certificateStatuses describes the certificates of the data port. It has an entry for each ACME domain and for one
// name of each file. An entry has the validity of the certificate that expires first among those that are served for
// its name, so a certificate that better ones replace for all its names does not count.
func (n *Node) certificateStatuses() []acme.Status {
	now := time.Now()
	files := n.fileCertificates()
	servedFor := func(name string) []*tls.Certificate { return sni.Served(name, n.candidates(name, files), now) }

	var domains []acme.Status
	if n.certificates != nil {
		domains = n.certificates.Statuses()
	}

	all := []acme.Status{}
	served := map[string][]*tls.Certificate{}
	reloadFailures := map[string]string{}
	for _, status := range domains {
		all = append(all, status)
		served[status.Domain] = servedFor(status.Domain)
	}

	for i, certificate := range files {
		leaf := certificate.Leaf
		isServedFor := func(name string) bool { return slices.Contains(servedFor(name), certificate) }

		var name string
		var certificates []*tls.Certificate
		switch index := slices.IndexFunc(leaf.DNSNames, isServedFor); {
		case index >= 0:
			name = leaf.DNSNames[index]
			certificates = servedFor(name)
		case len(leaf.DNSNames) == 0: // it is meant for clients that name no host
			name = leaf.Subject.CommonName
			certificates = []*tls.Certificate{certificate}
		case i == 0 && len(leaf.IPAddresses) > 0: // clients that connect to an address still get the default
			name = leaf.IPAddresses[0].String()
			certificates = []*tls.Certificate{certificate}
		default:
			name = leaf.DNSNames[0]
			certificates = servedFor(name)
		}

		if _, isListed := served[name]; !isListed {
			all = append(all, acme.Status{Domain: name})
		}
		served[name] = append(served[name], certificates...)

		if err := n.certificateFiles[i].Err(); err != nil {
			reloadFailures[name] = err.Error()
		}
	}

	byExpiry := func(a, b *tls.Certificate) int { return a.Leaf.NotAfter.Compare(b.Leaf.NotAfter) }
	for i, status := range all {
		all[i].ReloadFailure = reloadFailures[status.Domain]
		if certificates := served[status.Domain]; len(certificates) > 0 {
			first := slices.MinFunc(certificates, byExpiry).Leaf
			all[i].NotBefore = first.NotBefore
			all[i].Expires = first.NotAfter
		}
	}
	return all
}
