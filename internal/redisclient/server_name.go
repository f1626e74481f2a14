package redisclient

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/netip"
	"slices"
)

// hostNames returns the hosts of the configured addresses, except for IP addresses.
func (c Config) hostNames() []string {
	var names []string
	for _, addr := range c.addresses() {
		host, _, err := net.SplitHostPort(addr)
		if err == nil && !isIP(host) {
			names = append(names, host)
		}
	}
	return names
}

func isIP(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

// tlsConfigFor returns the configuration for a TLS handshake with the server at addr.
//
// A Redis Cluster and sentinels announce servers by IP address by default, while a provider's certificate has only the
// host name from its URL (go-redis issue 1698). So a server at an IP address may prove either that address or a
// configured host name. That trusts nobody new: whoever can prove such a name already chooses the client's servers.
func (d *dialer) tlsConfigFor(addr string) *tls.Config {
	config := d.encryption.Clone()
	if config.ServerName != "" {
		return config
	}

	host, _, _ := net.SplitHostPort(addr)
	if !isIP(host) || len(d.hostNames) == 0 {
		config.ServerName = host
		return config
	}

	// crypto/tls can verify only one name, so VerifyConnection replaces its verification. ServerName is then only for
	// SNI, by which a server can select its certificate.
	accepted := append(slices.Clone(d.hostNames), host)
	config.ServerName = d.hostNames[0]
	config.InsecureSkipVerify = true
	config.VerifyConnection = func(state tls.ConnectionState) error {
		return verifyServer(state.PeerCertificates, config.RootCAs, accepted)
	}
	return config
}

// verifyServer verifies the certificates that a server has sent, as crypto/tls does, but for any one of several hosts.
// Neither list may be empty. If roots is nil, the system's are used.
func verifyServer(chain []*x509.Certificate, roots *x509.CertPool, hosts []string) error {
	leaf := chain[0]
	intermediates := x509.NewCertPool()
	for _, certificate := range chain[1:] {
		intermediates.AddCert(certificate)
	}

	// If no host matches, Verify fails for the first one.
	matching := slices.IndexFunc(hosts, func(host string) bool { return leaf.VerifyHostname(host) == nil })
	host := hosts[max(matching, 0)]

	_, err := leaf.Verify(x509.VerifyOptions{DNSName: host, Roots: roots, Intermediates: intermediates})
	if err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: chain, Err: err}
	}
	return nil
}
