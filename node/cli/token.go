package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// Token describes a JWT for development.
type Token struct {
	User   string
	Issuer string // the name of a jwt entry; if empty, the first entry that can sign is used
	TTL    time.Duration
	Claims map[string]string
}

// Sign signs the token with a secret from the configuration file at path. If lookup is nil, the file's variables come
// from the process's environment.
func (t Token) Sign(path string, lookup strictyaml.Lookup) (string, error) {
	cfg, err := config.Load(path, lookup)
	if err != nil {
		return "", err
	}

	issuers := cfg.JWT
	if t.Issuer != "" {
		issuers = slices.DeleteFunc(slices.Clone(issuers), func(c auth.Config) bool { return c.Name != t.Issuer })
		if len(issuers) == 0 {
			return "", fmt.Errorf("--issuer: must be the name of a jwt entry, got %q", t.Issuer)
		}
	}

	return auth.SignToken(issuers, t.User, t.TTL, time.Now(), t.Claims)
}

func (a *app) tokenCommand() *cobra.Command {
	token := Token{TTL: 24 * time.Hour, Claims: claimsFlag{}}
	var scopes []string
	cmd := a.command("token USER", "Sign a JWT for development", configFlag|jsonFlag, func(args []string) error {
		if token.TTL <= 0 {
			return usageError("--ttl: must be positive, got %s", token.TTL)
		}

		token.User = args[0]
		if len(scopes) > 0 {
			token.Claims["scope"] = strings.Join(scopes, " ")
		}

		signed, err := token.Sign(a.config, nil)
		if err != nil {
			return err
		}
		return a.print(map[string]string{"token": signed}, signed)
	})

	cmd.Example = "  gateway token ann --scope orders:read --claim plan=pro --ttl 1h"
	addAccessFlags(cmd, &scopes, token.Claims)
	cmd.Flags().Var((*durationFlag)(&token.TTL), "ttl", "how long the token is valid")
	cmd.Flags().StringVar(&token.Issuer, "issuer", "", "the `NAME` of the jwt entry to sign with")
	return cmd
}

func (a *app) adminsCommand() *cobra.Command {
	var role string
	const short = "Print a new admin token and its line for admin.tokens"
	generate := a.command("generate NAME", short, jsonFlag, func(args []string) error {
		token, entry := auth.NewAPIKey(args[0])
		account := config.Account{Name: entry.Name, Hash: entry.Hash, Role: config.Role(role)}
		if err := account.Validate(); err != nil {
			return exitError{code: exitUsage, err: err}
		}

		name := entry.Name
		hash := string(entry.Hash)
		return a.print(map[string]string{"token": token, "name": name, "hash": hash, "role": role},
			"token, shown only once:",
			token,
			"line for admin.tokens:",
			fmt.Sprintf("- {name: %q, hash: %q, role: %s}", name, hash, role),
		)
	})
	generate.Flags().StringVar(&role, "role", string(config.RoleViewer), "`ROLE`: viewer, operator or admin")

	return group("admins", "Create tokens for the admin port", generate)
}
