package cluster

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"github.com/go-api-gateway-pro/gateway/cluster/transport"
	"github.com/go-api-gateway-pro/gateway/internal/check"
)

const maxLabel = 255 // bytes; the packet header has one byte for the length

// Config is the `cluster` section of the configuration. The zero value is a cluster of one without sockets.
type Config struct {
	// Bind is the TCP ip:port for gossip. Port 0 selects a free port. If Bind is empty, the node is a cluster of one.
	Bind string `yaml:"bind"`

	// Advertise is the IP address or ip:port that other members use. The port defaults to the port of Bind. If
	// Advertise is empty, the node advertises the address of Bind or, if that is 0.0.0.0, the local address from which
	// it reaches the Join peers.
	Advertise string `yaml:"advertise" needs:"bind"`

	// Join contains the host:port of other members. A host can resolve to many addresses, including this node. Empty
	// entries are ignored, so that the list can contain unset variables.
	Join []string `yaml:"join"`

	// SecretKey encrypts and authenticates gossip. Without a key, Bind must be a loopback address. [Peer.UseKeys]
	// changes the keys of a running cluster.
	SecretKey Keys `yaml:"secret_key" is:"single reloadable"`

	// Label separates clusters that can reach each other: nodes with a different label are rejected. It must be 1 to
	// 255 bytes long.
	Label string `yaml:"label"`
}

// DefaultConfig returns the configuration of a single node that listens on loopback.
func DefaultConfig() Config {
	return Config{Bind: "127.0.0.1:7946", Label: "gateway"}
}

// Validate returns all errors. Each is a [check.FieldError]. They never contain the secret key.
func (c Config) Validate() error {
	return errors.Join(
		c.checkBind(),
		c.checkAdvertise(),
		c.checkJoin(),
		transport.ValidateKeys(c.SecretKey),
		c.checkLabel(),
	)
}

func (c Config) checkBind() error {
	if c.Bind == "" {
		return nil
	}

	addr, err := parseAddr(c.Bind)
	if err != nil {
		return check.Errorf("bind", "must be ip:port, such as 0.0.0.0:7946, got %q", c.Bind)
	}
	if len(c.SecretKey) == 0 && !addr.Addr().IsLoopback() {
		return check.Errorf("bind", "%s needs secret_key: gossip without a key is allowed on loopback only", c.Bind)
	}
	return nil
}

func (c Config) checkAdvertise() error {
	if c.Advertise == "" {
		return nil
	}

	addr, err := parseAdvertise(c.Advertise)
	if err != nil || addr.Addr().IsUnspecified() {
		return check.Errorf("advertise",
			"must be the IP address or ip:port at which others reach this node, got %q", c.Advertise)
	}
	return nil
}

func (c Config) checkJoin() error {
	var errs []error
	for i, peer := range c.Join {
		if peer == "" {
			continue
		}

		field := fmt.Sprintf("join[%d]", i)
		if c.Bind == "" {
			errs = append(errs,
				check.Errorf(field, "needs bind, which is empty: a node without it cannot reach %q", peer))
		}
		if _, _, err := splitPeer(peer); err != nil {
			errs = append(errs, check.Errorf(field, "must be host:port with a port from 1 to 65535, got %q", peer))
		}
	}
	return errors.Join(errs...)
}

func (c Config) checkLabel() error {
	if (c.Bind != "" && c.Label == "") || len(c.Label) > maxLabel {
		return check.Errorf("label", "must be 1 to %d bytes, got %d", maxLabel, len(c.Label))
	}
	return nil
}

// parseAddr parses an ip:port. It rejects IPv6 zones, which have no meaning on other machines.
func parseAddr(s string) (netip.AddrPort, error) {
	addr, err := netip.ParseAddrPort(s)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if addr.Addr().Zone() != "" {
		return netip.AddrPort{}, fmt.Errorf("address %s has a zone", s)
	}
	return addr, nil
}

// parseAdvertise is like parseAddr, but also accepts an IP address without a port, for which it returns port 0.
// Kubernetes gives a pod its address in that form, and appending ":port" in a manifest would not work for IPv6, which
// needs brackets.
func parseAdvertise(s string) (netip.AddrPort, error) {
	if _, err := netip.ParseAddr(s); err == nil {
		s = net.JoinHostPort(s, "0")
	}
	return parseAddr(s)
}

// splitPeer splits an entry of [Config.Join] into its host and port, both of which are required.
func splitPeer(s string) (host string, port uint16, err error) {
	host, text, err := net.SplitHostPort(s)
	if err != nil {
		return "", 0, err
	}

	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return "", 0, err
	}
	if host == "" || n == 0 {
		return "", 0, fmt.Errorf("host and port must be given, got %q", s)
	}
	return host, uint16(n), nil
}
