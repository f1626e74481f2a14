package cli

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/admin"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// tokenTTL is the lifetime of a development token.
const tokenTTL = 24 * time.Hour

// PrintToken prints a development token for a user, signed with the secret of a configuration file. If jwt has several entries,
// issuer is the name of one; empty: the first that can sign. A nil lookup uses the environment of the process.
func PrintToken(w io.Writer, path, user, issuer string, lookup strictyaml.Lookup) error {
	cfg, err := config.Load(path, lookup)
	if err != nil {
		return err
	}
	issuers := cfg.JWT
	if issuer != "" {
		issuers = slices.DeleteFunc(slices.Clone(issuers), func(c auth.Config) bool { return c.Name != issuer })
		if len(issuers) == 0 {
			return fmt.Errorf("-issuer: must be the name of an entry of jwt, got %q", issuer)
		}
	}
	token, err := auth.SignToken(issuers, user, tokenTTL, time.Now())
	if err != nil {
		return fmt.Errorf("cannot sign a token: %w", err)
	}
	_, err = fmt.Fprintln(w, token)
	return err
}

// printNewAdmin prints a new admin token and its line for the configuration. The line contains only the hash of the token.
func printNewAdmin(w io.Writer, name string, role admin.Role) error {
	token, entry := auth.NewAPIKey(name)
	if err := (admin.Account{Name: name, Hash: entry.Hash, Role: role}).Validate(); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "token, shown only now:\n%s\nline for admin.tokens:\n- {name: %q, hash: %q, role: %s}\n", token, name, string(entry.Hash), role)
	return err
}

// printNewKey prints a new API key and its line for the configuration. The line contains only the hash of the key.
func printNewKey(w io.Writer, name string) error {
	key, entry := auth.NewAPIKey(name)
	if err := auth.ValidateAPIKeys([]auth.APIKey{entry}); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "key, shown only now:\n%s\nline for api_keys or api_keys_file:\n- {name: %q, hash: %q}\n", key, name, string(entry.Hash))
	return err
}
