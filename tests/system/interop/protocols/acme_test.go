package protocols

import (
	"crypto/tls"
	"fmt"
	"io"
	"math/big"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/pebble"
)

const (
	domain     = "api.example.com"
	adminToken = "a-token-for-the-test"
)

// balance forwards the connections on a port to the addresses in turn.
func balance(t *testing.T, port int, addrs []string) {
	t.Helper()
	ln, err := net.Listen("tcp", testutil.Loopback(port))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	var next atomic.Uint32
	go func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer client.Close()
				first := int(next.Add(1))
				for i := range addrs { // a node may have stopped
					node, err := net.Dial("tcp", addrs[(first+i)%len(addrs)])
					if err != nil {
						continue
					}
					defer node.Close()
					go func() { _, _ = io.Copy(node, client) }()
					_, _ = io.Copy(client, node)
					return
				}
			}()
		}
	}()
}

// acmeCluster is three nodes that get certificates from Pebble.
type acmeCluster struct {
	nodes  []*harness.Node
	pebble *pebble.Server
	redis  *harness.Redis
	start  func(port, httpPort int) // starts another node
}

// acmeOptions say how the nodes get their certificates.
type acmeOptions struct {
	overHTTP bool          // the challenge is HTTP-01; otherwise it is TLS-ALPN-01
	lifetime time.Duration // of the certificates

	externalAccounts map[string]string // see [pebble.Options]
	keys             string            // more keys of server.tls.acme
}

// startACMECluster starts the nodes, and only then their load balancer, which sends each challenge to a different node.
func startACMECluster(t *testing.T, options acmeOptions) *acmeCluster {
	t.Helper()
	ports := testutil.Ports(t, 7)
	tlsAddrs := testutil.Addresses(ports[:3])
	httpAddrs := testutil.Addresses(ports[3:6])
	publicPort := ports[6]
	authority := pebble.Start(t, pebble.Options{
		IP:       "127.0.0.1",
		Host:     "127.0.0.1",
		HTTPPort: publicPort,
		TLSPort:  publicPort,
		Lifetime: options.lifetime,

		ExternalAccounts: options.externalAccounts,
	})

	c := &acmeCluster{pebble: authority, redis: harness.StartRedis(t)}
	config := harness.Config{
		Redis: c.redis.Addr,
		Bind:  "127.0.0.1:0",
		Token: adminToken,
		Sections: `
routes:
  - path: /a
    respond: {status: 200}
`,
	}
	c.start = func(port, httpPort int) {
		t.Helper()
		config.Port = port
		config.AdminPort = testutil.Ports(t, 1)[0]
		config.Server = fmt.Sprintf(
			"drain_delay_ms: 0, tls: {acme: {domains: [%s], directory_url: %q, ca_file: %q, %s}}, http_port: %s",
			domain, authority.DirectoryURL, authority.CAFile, options.keys, portOrNone(httpPort))
		c.nodes = append(c.nodes, harness.StartWithDomainsAt(t, config.YAML(), testutil.Loopback(publicPort)))
		config.Join = c.nodes[0].Cluster().Own().Address
	}

	for i, httpPort := range ports[3:6] {
		if !options.overHTTP {
			httpPort = 0
		}
		c.start(ports[i], httpPort)
	}

	if options.overHTTP {
		balance(t, publicPort, httpAddrs)
	} else {
		balance(t, publicPort, tlsAddrs)
	}
	return c
}

// serial returns the serial number of the certificate that all nodes share, or "" if there is none.
func (c *acmeCluster) serial(t *testing.T) string {
	t.Helper()
	common := ""
	for i, n := range c.nodes {
		conn, err := tls.Dial("tcp", n.Addr, &tls.Config{ServerName: domain, InsecureSkipVerify: true})
		if err != nil {
			return ""
		}
		leaf := conn.ConnectionState().PeerCertificates[0]
		_ = conn.Close()
		if !strings.HasPrefix(leaf.Issuer.CommonName, "Pebble") {
			return "" // self-signed, until one has been issued
		}
		if err := leaf.VerifyHostname(domain); err != nil {
			t.Error(err)
		}
		if serial := leaf.SerialNumber.String(); i == 0 {
			common = serial
		} else if serial != common {
			return ""
		}
	}
	return common
}

// waitForSerial waits until all nodes have the same new certificate. It returns the serial number, which differs from
// before.
func (c *acmeCluster) waitForSerial(t *testing.T, before string) (serial string) {
	t.Helper()
	testutil.Eventually(t, "all nodes have the same new certificate", func() bool {
		serial = c.serial(t)
		return serial != "" && serial != before
	})
	return serial
}

// All nodes get the same certificate, although a load balancer decides which of them receives the challenge. They keep
// it without the certificate authority and without Redis.
func TestCertificatesFromACME(t *testing.T) {
	t.Parallel()
	c := startACMECluster(t, acmeOptions{lifetime: 90 * 24 * time.Hour}) // no renewal during the test
	first := c.waitForSerial(t, "")
	for _, node := range c.nodes {
		if line := node.Log.Line("cannot get a certificate"); line != "" {
			t.Errorf("a validation has failed: %s", line)
		}
	}

	// Health checks name no domain, and their handshake must succeed too.
	conn, err := tls.Dial("tcp", c.nodes[0].Addr, &tls.Config{InsecureSkipVerify: true})
	if err != nil || conn.Close() != nil {
		t.Errorf("without a domain: %v", err)
	}

	c.pebble.Close()
	c.start(0, 0) // on any free port, and without one for HTTP
	testutil.Eventually(t, "a node that starts without the authority has the certificate, too", func() bool {
		return c.serial(t) == first
	})

	c.redis.Stop()
	if got := c.serial(t); got != first {
		t.Errorf("without Redis: got the certificate %q, want %s", got, first)
	}
}

// All nodes use the next certificate without a restart. The challenges arrive over HTTP.
func TestCertificatesAreRenewed(t *testing.T) {
	t.Parallel()
	// Nodes check their certificates every 10 s (checkInterval), and this one is due by the second check.
	// The next one is not renewed again.
	c := startACMECluster(t, acmeOptions{overHTTP: true, lifetime: 12 * time.Second})
	first := c.waitForSerial(t, "")

	c.pebble.SetLifetime(90 * 24 * time.Hour)
	c.waitForSerial(t, first)
}

// The node that starts after the revocation asks for the renewal information at once, and not hours later.
func TestRevokedCertificateIsReplaced(t *testing.T) {
	t.Parallel()
	c := startACMECluster(t, acmeOptions{lifetime: 90 * 24 * time.Hour})
	first := c.waitForSerial(t, "")

	serial, _ := new(big.Int).SetString(first, 10)
	c.pebble.Revoke(serial)
	c.start(0, 0)

	c.waitForSerial(t, first)
}

func TestRenewCommandWithAnExternalAccountAndAProfile(t *testing.T) {
	t.Parallel()
	const key = "-_-_c2VjcmV0IG9mIHRoZSBleHRlcm5hbCBhY2NvdW50LCBsb25n"
	c := startACMECluster(t, acmeOptions{
		lifetime:         90 * 24 * time.Hour,
		externalAccounts: map[string]string{"shop": key},
		keys:             "profile: default, external_account: {key_id: shop, hmac_key: '" + key + "'}",
	})
	first := c.waitForSerial(t, "")

	got := harness.Run(t, []string{"ADMIN_TOKEN=" + adminToken},
		"certificates", "renew", domain, "--admin", c.nodes[2].Admin)

	if got.Code != 0 {
		t.Fatalf("got %+v, want a success", got)
	}
	c.waitForSerial(t, first)
}

// portOrNone returns a port for a configuration, and an empty variable for 0.
func portOrNone(port int) string {
	if port == 0 {
		return `"${NO_PORT:-}"`
	}
	return fmt.Sprint(port)
}
