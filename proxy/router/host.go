package router

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// maxHost is the maximum length of a DNS name. Longer names match no host.
const maxHost = 253

func checkHosts(i int, hosts []string) error {
	var problems []error
	for j, host := range hosts {
		at := fmt.Sprintf("routes[%d].hosts[%d]", i, j)
		if !isHost(host) {
			problems = append(problems, check.Errorf(at, "must be a name such as api.example.com or *.example.com, without port, got %q", host))
		}
		same := func(other string) bool { return strings.EqualFold(host, other) }
		if slices.ContainsFunc(hosts[:j], same) {
			problems = append(problems, check.Errorf(at, "must appear once, got %q again", host))
		}
	}
	return errors.Join(problems...)
}

// isHost accepts names, IPv4 addresses, and IPv6 addresses in brackets.
func isHost(host string) bool {
	name := strings.TrimPrefix(host, "*.")
	if name == "" || len(host) > maxHost {
		return false
	}
	if inner, ok := strings.CutPrefix(name, "["); ok {
		inner, ok = strings.CutSuffix(inner, "]")
		return ok && name == host && !strings.ContainsAny(inner, "[]*/ ") && strings.Contains(inner, ":")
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

// appendHost appends the normalized name of a Host header: lower case, without port and trailing
// dot. It appends nothing if the name is too long.
func appendHost(to []byte, host string) []byte {
	if len(host) > 0 && host[0] == '[' {
		host = host[:strings.IndexByte(host, ']')+1]
	} else if i := strings.IndexByte(host, ':'); i >= 0 {
		host = host[:i]
	}
	host = strings.TrimSuffix(host, ".")
	if len(host) > maxHost {
		return to
	}
	for _, c := range []byte(host) {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		to = append(to, c)
	}
	return to
}
