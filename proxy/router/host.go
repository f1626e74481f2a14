package router

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// maxHost is the maximum length of a DNS name, in bytes. A longer name matches only routes without hosts.
const maxHost = 253

// checkHosts validates the hosts of the route with the given index.
func checkHosts(route int, hosts []string) error {
	var problems []error
	for i, host := range hosts {
		key := fmt.Sprintf("routes[%d].hosts[%d]", route, i)
		if !isHost(host) {
			problems = append(problems, check.Errorf(key,
				"must be a name such as api.example.com or *.example.com, without port, got %q", host))
		}

		isSame := func(other string) bool { return strings.EqualFold(host, other) }
		if slices.ContainsFunc(hosts[:i], isSame) {
			problems = append(problems, check.Errorf(key, "must appear once, got %q again", host))
		}
	}
	return errors.Join(problems...)
}

// isHost reports whether host is a name, which may begin with "*.", an IPv4 address, or an IPv6 address in brackets.
func isHost(host string) bool {
	name, hasWildcard := strings.CutPrefix(host, "*.")
	if name == "" || len(host) > maxHost {
		return false
	}

	if address, isIPv6 := strings.CutPrefix(name, "["); isIPv6 {
		address, isClosed := strings.CutSuffix(address, "]")
		looksLikeAddress := !strings.ContainsAny(address, "[]*/ ") && strings.Contains(address, ":")
		return isClosed && !hasWildcard && looksLikeAddress
	}

	for label := range strings.SplitSeq(name, ".") {
		if label == "" || strings.TrimFunc(label, isHostRune) != "" {
			return false
		}
	}
	return true
}

func isHostRune(c rune) bool {
	switch {
	case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '-', c == '_':
		return true
	}
	return false
}

// appendHost is like the function [appendHost], but appends nothing if no route depends on the host.
func (r *Router) appendHost(dst []byte, host string) []byte {
	if len(r.hosts) == 0 && len(r.domains) == 0 {
		return dst
	}
	return appendHost(dst, host)
}

// appendHost appends the name in a Host header to dst, in lower case and without the port or a trailing dot.
// It appends nothing if the name is too long.
func appendHost(dst []byte, host string) []byte {
	// Remove the port. An IPv6 address is in brackets, and has colons of its own.
	if len(host) > 0 && host[0] == '[' {
		host = host[:strings.IndexByte(host, ']')+1]
	} else if i := strings.IndexByte(host, ':'); i >= 0 {
		host = host[:i]
	}

	host = strings.TrimSuffix(host, ".")
	if len(host) > maxHost {
		return dst
	}

	for _, c := range []byte(host) {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		dst = append(dst, c)
	}
	return dst
}
