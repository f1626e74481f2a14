package auth

import (
	"encoding/base64"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// DevSecret is the signing secret of the example configuration. It is public, so anyone can create
// valid tokens for it.
const DevSecret = "change-me-in-production"

// Config configures the verification of the tokens of one issuer. Without a secret, key file or JWKS URL, all tokens
// are rejected.
type Config struct {
	// Name identifies the entry in a route's issuers setting. It is only needed if there are several.
	Name string `yaml:"name"`
	// Secret has the keys for the HMAC algorithms (HS256, HS384, HS512). Each of them verifies tokens, and [SignToken]
	// signs with the first.
	Secret secret.List `yaml:"secret" is:"single grant placeholder"`
	// SecretIsBase64 means that each key in Secret is encoded in base64 or base64url.
	SecretIsBase64 bool `yaml:"secret_is_base64" needs:"secret"`
	// PublicKeyFile contains PEM public keys or certificates. A line "kid: NAME" above a key sets its ID. Changes
	// are detected within 5 s.
	PublicKeyFile string `yaml:"public_key_file" is:"file watched grant placeholder"`
	// JWKSURL is the URL of a JSON Web Key Set (RFC 7517). It is fetched every 5 min, and whenever a token has an
	// unknown kid, at most every 10 s.
	JWKSURL string `yaml:"jwks_url" is:"grant placeholder"`
	// JWKSAllowHTTP allows a JWKSURL without TLS in production, for a network that is trusted.
	JWKSAllowHTTP bool `yaml:"jwks_allow_http" needs:"jwks_url"`
	// Issuer is the required iss claim. If it is empty, the claim is not checked. If jwt has several entries, a token
	// is verified by the entry whose Issuer it names.
	Issuer string `yaml:"issuer" is:"grant placeholder pattern"`
	// Audience lists the accepted values of the aud claim. If it is empty, the claim is not checked.
	Audience []string `yaml:"audience" is:"single restriction grant placeholder" needs:"secret or public_key_file or jwks_url"`
	// Algorithms lists the accepted signature algorithms: HS256, HS384, HS512, RS256, RS384, RS512,
	// PS256, PS384, PS512, ES256, ES384, ES512, EdDSA. Ed25519 is another name for EdDSA.
	Algorithms []string `yaml:"algorithms" needs:"secret or public_key_file or jwks_url"`
	// LeewayS is the tolerated clock difference for exp, nbf and iat in seconds, 0 to 300.
	LeewayS int `yaml:"leeway_s" needs:"secret or public_key_file or jwks_url"`
	// UserClaim is the claim that contains the user.
	UserClaim string `yaml:"user_claim" needs:"secret or public_key_file or jwks_url"`
	// UserPrefix is prepended to the user claim and to sub, so that equal names from two issuers are different users.
	UserPrefix string `yaml:"user_prefix" is:"grant" needs:"secret or public_key_file or jwks_url"`
	// ForwardClaims maps claims to headers for the upstream. Client headers with these names must be removed, see
	// [Issuers.ClaimHeaders].
	ForwardClaims map[string]string `yaml:"forward_claims"`
}

// DefaultConfig returns the defaults. They contain no secret.
func DefaultConfig() Config {
	return Config{
		Issuer:        "api-gateway",
		Algorithms:    []string{"HS256"},
		LeewayS:       30,
		UserClaim:     "sub",
		ForwardClaims: map[string]string{"sub": defaultUserHeader},
	}
}

// SetDefaults sets the defaults of an entry.
func (c *Config) SetDefaults() { *c = DefaultConfig() }

// HasPublicKeys reports whether a key file or a JWKS is configured.
func (c Config) HasPublicKeys() bool { return c.PublicKeyFile != "" || c.JWKSURL != "" }

// verifiesTokens reports whether any keys are configured.
func (c Config) verifiesTokens() bool { return len(c.Secret) > 0 || c.HasPublicKeys() }

// AlgorithmsOfKeys returns the default for Algorithms when there are public keys: all asymmetric algorithms, and HS256
// if there is also a secret. Accepting so many does not allow algorithm confusion attacks, because each key is only
// used with the algorithms of its own type.
func (c Config) AlgorithmsOfKeys() []string {
	isUnused := func(name string) bool { return keys.IsHMAC(name) && (name != "HS256" || len(c.Secret) == 0) }
	return slices.DeleteFunc(keys.Algorithms(), isUnused)
}

func (c Config) problems() []error {
	problems := append(c.algorithmProblems(), c.keyProblems()...)
	problems = append(problems,
		check.Between("leeway_s", c.LeewayS, 0, 300),
		check.If(slices.Contains(c.Audience, ""),
			"audience", "must be one or more values, got %q; write [] to accept any", c.Audience),
	)

	if c.UserClaim == "" {
		problems = append(problems, check.Errorf("user_claim", `must name a claim, got ""`))
	}
	if header.CheckValue(c.UserPrefix) != nil || isReservedUser(c.UserPrefix) {
		problems = append(problems, check.Errorf("user_prefix",
			"must be text for a header that does not begin with key: or cert:, got %q", c.UserPrefix))
	}

	return append(problems, c.forwardProblems()...)
}

// canonicalAlgorithms returns Algorithms with the names that [keys.CanonicalAlgorithm] gives them.
func (c Config) canonicalAlgorithms() []string {
	names := make([]string, len(c.Algorithms))
	for i, name := range c.Algorithms {
		names[i] = keys.CanonicalAlgorithm(name)
	}
	return names
}

func (c Config) algorithmProblems() []error {
	if len(c.Algorithms) == 0 {
		return []error{check.Errorf("algorithms", "must list at least one, allowed: %s, got none",
			strings.Join(keys.Algorithms(), ", "))}
	}

	var problems []error
	for i, name := range c.Algorithms {
		if !slices.Contains(keys.Algorithms(), keys.CanonicalAlgorithm(name)) {
			problems = append(problems, check.Errorf(fmt.Sprintf("algorithms[%d]", i), "must be one of %s, got %q",
				strings.Join(keys.Algorithms(), ", "), name))
		}
	}

	if c.HasPublicKeys() && len(problems) == 0 && !slices.ContainsFunc(c.Algorithms, keys.IsAsymmetric) {
		problems = append(problems, check.Errorf("algorithms", "must list one for public keys, such as RS256, got %s",
			strings.Join(c.Algorithms, ", ")))
	}
	return problems
}

// decodeSecret returns the HMAC key for an element of Secret, or "" if it is not valid base64.
func (c Config) decodeSecret(written secret.String) secret.String {
	if !c.SecretIsBase64 {
		return written
	}

	text := strings.TrimRight(string(written), "=\r\n")
	for _, encoding := range []*base64.Encoding{base64.RawStdEncoding, base64.RawURLEncoding} {
		key, err := encoding.DecodeString(text)
		if err == nil {
			return secret.String(key)
		}
	}
	return ""
}

func (c Config) keyProblems() []error {
	var problems []error
	for i, written := range c.Secret {
		key := c.decodeSecret(written)
		path := check.Element("secret", i, len(c.Secret))
		switch {
		case key == "" && written != "":
			problems = append(problems,
				check.Errorf(path, "must be base64 or base64url, because secret_is_base64 is true"))
		case key == "": // anyone could sign tokens with it
			problems = append(problems, check.Errorf(path, "must not be empty in a list"))
		case strings.Contains(string(key), "-----BEGIN "):
			problems = append(problems, check.Errorf(path, "must not be a PEM key, which belongs in public_key_file"))
		}
	}

	if c.JWKSURL != "" {
		u, err := url.Parse(c.JWKSURL)
		isHTTP := err == nil && (u.Scheme == "https" || u.Scheme == "http")
		if !isHTTP || u.Host == "" || u.User != nil || u.Fragment != "" {
			problems = append(problems, check.Errorf("jwks_url", "must be an https URL without user and password"))
		}
	}

	if c.Name == APIKeyIssuer || c.Name == certificateIssuer {
		problems = append(problems, check.Errorf("name", "must not be %s or %s, which are reserved, got %q",
			APIKeyIssuer, certificateIssuer, c.Name))
	}
	return problems
}

func (c Config) forwardProblems() []error {
	var problems []error
	usedBy := map[string]string{} // the field that uses each header, by lower-case name
	for _, claim := range slices.Sorted(maps.Keys(c.ForwardClaims)) {
		header := c.ForwardClaims[claim]
		field := "forward_claims." + claim
		if claim == "" {
			field = `forward_claims[""]`
			problems = append(problems, check.Errorf(field, `must name a claim, got ""`))
		}
		if problem := HeaderProblem(header); problem != "" {
			problems = append(problems, check.Errorf(field, "%s, got %q", problem, header))
		}

		key := strings.ToLower(header)
		if first, used := usedBy[key]; used {
			problems = append(problems, check.Errorf(field,
				"must be a distinct header, got %q, which %s uses", header, first))
			continue
		}
		usedBy[key] = "forward_claims." + claim
	}
	return problems
}

// weakSecretReason returns why a secret is unsafe for production. It returns "" if the secret is
// strong or no HMAC algorithm is used. The result never contains the secret.
func (c Config) weakSecretReason(key secret.String) string {
	shortest := keys.MinSecret(c.Algorithms)
	switch {
	case !slices.ContainsFunc(c.Algorithms, keys.IsHMAC):
		return ""
	case key == DevSecret:
		return "is the public default"
	case key.GuessableReason() != "":
		return key.GuessableReason()
	case len(key) < shortest:
		return fmt.Sprintf("is shorter than %d bytes (%d)", shortest, len(key))
	}
	return ""
}

// hasInsecureJWKS reports whether keys are fetched over the network without TLS, where an attacker
// could replace them.
func (c Config) hasInsecureJWKS() bool {
	u, err := url.Parse(c.JWKSURL)
	if err != nil || u.Scheme != "http" || c.JWKSAllowHTTP {
		return false
	}

	addr, err := netip.ParseAddr(u.Hostname())
	isLoopback := u.Hostname() == "localhost" || (err == nil && addr.IsLoopback())
	return !isLoopback
}
