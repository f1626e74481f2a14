package config

import (
	"fmt"
	"strings"
	"unicode"

	"golang.org/x/net/idna"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// rejectUnicodeHost rejects an internationalized host name that is not in Punycode (RFC 5890). DNS, TLS and the headers
// Host and Origin only have the ASCII form, so the name would never match. The error quotes only the host, because the
// rest of a URL may be secret.
func rejectUnicodeHost(key strictyaml.Key, value string) error {
	// Use the tag instead of key.Name, which can also be the name of a header or a claim.
	switch key.Tag.Get("yaml") {
	case "host", "hosts", "allowed_hosts", "upstream_host", "server_name", "allow_origins", "domains",
		"upstream", "url", "jwks_url", "directory_url", "endpoint", "openapi", "resource_metadata",
		"addrs", "bind", "advertise", "join", "load_balancer":
	default:
		return nil
	}

	host := hostOf(value)
	if !strings.ContainsFunc(host, func(r rune) bool { return r > unicode.MaxASCII }) {
		return nil
	}

	name := strings.TrimPrefix(host, "*.")
	ascii, err := idna.Lookup.ToASCII(name)
	if err != nil {
		return fmt.Errorf("must have a host name in ASCII or Punycode, got %q", host)
	}
	return fmt.Errorf("must be written in Punycode, as %q, got %q", strings.TrimSuffix(host, name)+ascii, host)
}

// hostOf returns the host in a URL, in HOST:PORT or in a host name. It returns "" if it cannot tell the host from a
// password.
func hostOf(address string) string {
	if scheme, rest, found := strings.Cut(address, "://"); found && !strings.Contains(scheme, "/") {
		address = rest
	}

	if end := strings.IndexAny(address, "/?#"); end >= 0 {
		if strings.Contains(address[end:], "@") {
			return ""
		}
		address = address[:end]
	}

	host, _, _ := strings.Cut(address[strings.LastIndex(address, "@")+1:], ":")
	return host
}
