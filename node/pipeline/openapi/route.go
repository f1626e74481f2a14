package openapi

import (
	"maps"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// server is the Server Object of OpenAPI 3: an address to which clients send their requests.
type server struct {
	URL       string                       `json:"url"`
	Variables map[string]map[string]string `json:"variables,omitempty"`
}

// servers returns one server for each host, or nil if there are no hosts. The wildcard in *.example.com becomes a
// variable.
func servers(hosts []string) []server {
	var out []server
	for _, host := range hosts {
		s := server{URL: "//" + host}
		if domain, isWildcard := strings.CutPrefix(host, "*."); isWildcard {
			s.URL = "//{name}." + domain
			s.Variables = map[string]map[string]string{"name": {"default": "www"}}
		}
		out = append(out, s)
	}
	return out
}

// documentServers returns the servers at the top level of a document. Without hosts, clients use the address from
// which they got the document.
func documentServers(hosts []string) []server {
	if len(hosts) == 0 {
		return []server{{URL: "/"}}
	}
	return servers(hosts)
}

// ExampleHost returns a host that the route matches, or "" if it matches all hosts. It prefers a host without a
// wildcard, and otherwise turns *.example.com into www.example.com.
func ExampleHost(route *config.Route) string {
	if len(route.Hosts) == 0 {
		return ""
	}

	exact := slices.IndexFunc(route.Hosts, func(host string) bool { return !strings.HasPrefix(host, "*") })
	return strings.Replace(route.Hosts[max(exact, 0)], "*", "www", 1)
}

// securityRequirements lists the credentials that a route accepts, by the names of their security schemes. A client
// needs only one of them. An empty entry means that authentication is optional.
func securityRequirements(cfg *config.Config, route *config.Route) []map[string][]string {
	if !route.Authenticates() {
		return nil
	}

	var accepted []map[string][]string
	if cfg.JWT.VerifiesTokens() {
		accepted = append(accepted, map[string][]string{"bearer": {}})
	}

	acceptsAPIKeys := len(cfg.APIKeys) > 0 || slices.Contains(route.Issuers, auth.APIKeyIssuer)
	if acceptsAPIKeys {
		for _, scheme := range slices.Sorted(maps.Keys(keySchemes(cfg.APIKeyAuth))) {
			accepted = append(accepted, map[string][]string{scheme: {}})
		}
	}

	if route.AuthOptional {
		accepted = append(accepted, map[string][]string{})
	}
	return accepted
}

// keySchemes returns the security schemes for API keys, by name. If several headers can carry a key, it lists only the
// first, because a client needs only one.
func keySchemes(keyAuth auth.KeyAuth) map[string]map[string]string {
	schemes := map[string]map[string]string{}
	if len(keyAuth.Headers) > 0 {
		schemes["apiKey"] = map[string]string{"type": "apiKey", "in": "header", "name": keyAuth.Headers[0]}
	}
	if keyAuth.Query != "" {
		schemes["apiKeyInQuery"] = map[string]string{"type": "apiKey", "in": "query", "name": keyAuth.Query}
	}
	if keyAuth.Basic {
		schemes["basic"] = map[string]string{"type": "http", "scheme": "basic"}
	}
	return schemes
}
