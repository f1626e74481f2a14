package auth

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// KeyAuth says where requests carry API keys. A key always works as a bearer token too.
type KeyAuth struct {
	// Headers are the names of the headers that can carry a key.
	Headers []string `yaml:"headers" is:"placeholder"`
	// Query is the name of a query parameter that can carry a key, or "". It exists because browsers cannot set
	// headers for a WebSocket.
	Query string `yaml:"query"`
	// Forward lets upstreams receive the key.
	Forward bool `yaml:"forward"`
	// Basic accepts Basic authentication (RFC 7617), with the key's name as the user and the key as the password.
	Basic bool `yaml:"basic"`
}

// Validate returns all problems joined.
func (k KeyAuth) Validate() error {
	var problems []error
	for i, name := range k.Headers {
		if problem := HeaderProblem(name); problem != "" && !header.Same(name, APIKeyHeader) {
			problems = append(problems, check.Errorf(fmt.Sprintf("headers[%d]", i), "%s, got %q", problem, name))
		}
	}

	if k.Query != "" && !httptoken.IsValid(k.Query) {
		problems = append(problems,
			check.Errorf("query", "must be the name of a parameter such as apikey, got %q", k.Query))
	}
	return errors.Join(problems...)
}

// IsBasic reports whether the value of an Authorization header has the scheme Basic, even if the rest is malformed.
func IsBasic(authorization []byte) bool {
	_, isBasic := cutScheme(authorization, "basic")
	return isBasic
}

// CutBasic returns the user and the password in the value of an Authorization header. It returns nil, nil unless the
// value holds well-formed Basic credentials.
func CutBasic(authorization []byte) (user, password []byte) {
	rest, isBasic := cutScheme(authorization, "basic")
	if !isBasic {
		return nil, nil
	}

	pair, err := base64.StdEncoding.AppendDecode(nil, bytes.TrimSpace(rest))
	user, password, found := bytes.Cut(pair, []byte(":"))
	if err != nil || !found {
		return nil, nil
	}
	return user, password
}

// HasAPIKey reports whether an Authorization header contains an API key of the gateway, as a bearer token or as a
// password. Unlike [Verifier.IsBearerAPIKey] it also finds keys that look like a JWT, as Supabase keys do.
func (v *Verifier) HasAPIKey(authorization []byte) bool {
	key, isBearer := cutBearer(authorization)
	if !isBearer {
		_, key = CutBasic(authorization)
	}
	return len(key) > 0 && v.IsAPIKey(key)
}
