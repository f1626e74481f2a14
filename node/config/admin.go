package config

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Admin configures the admin port. Without a token it must listen on loopback.
type Admin struct {
	Host         string   `yaml:"host"`          // an IP address, or a host name
	Port         int      `yaml:"port"`          // 0 picks a free port
	AllowedHosts []string `yaml:"allowed_hosts"` // further names allowed in the Host header, such as a proxy's

	AdminAccess `yaml:",inline"`
}

// Validate returns all errors of the section.
func (a Admin) Validate() error {
	errs := []error{ipOrHostName("host", a.Host), check.Between("port", a.Port, 0, 65535), a.AdminAccess.Validate()}

	addr, err := netip.ParseAddr(a.Host)
	isLoopback := a.Host == "localhost" || (err == nil && addr.IsLoopback())
	if !a.NeedsLogin() && !isLoopback {
		errs = append(errs, check.Errorf("token",
			"must be set when host is not loopback, got none with host %q, and no tokens", a.Host))
	}

	for i, name := range a.AllowedHosts {
		errs = append(errs, ipOrHostName(fmt.Sprintf("allowed_hosts[%d]", i), name))
	}
	return errors.Join(errs...)
}

// validateAdminPort checks the admin section against the server section. The admin port cannot be off if it has to
// serve built-in endpoints. admin.port: 0 picks a random port, but was probably meant as "off", so it is rejected
// unless server.port is 0 too, as it is in tests.
func (c *Config) validateAdminPort() error {
	paths := strings.Join(c.Server.Builtin.paths("admin"), ", ")
	return errors.Join(
		check.If(c.source.IsOff("admin") && paths != "",
			"admin", "cannot be off, because server.builtin puts %s there", paths),
		check.If(c.Admin.Port == 0 && c.Server.Port != 0,
			"admin.port", "must not be 0 unless server.port is 0 too; for no admin port, write admin: off"),
	)
}

// Role says what a user of the admin port may do. Each role includes the lower roles.
type Role string

// The roles.
const (
	RoleViewer   Role = "viewer"   // sees the page and the statistics
	RoleOperator Role = "operator" // overrides breakers, refunds tokens, purges and revokes
	RoleAdmin    Role = "admin"    // also manages API keys
)

// Includes reports whether a user with this role may do what the other role allows.
func (r Role) Includes(other Role) bool {
	order := []Role{RoleViewer, RoleOperator, RoleAdmin}
	return slices.Index(order, r) >= slices.Index(order, other)
}

const (
	// SharedTokenName is the account name of everybody who logs in with admin.token.
	SharedTokenName = "admin.token"
	// Everybody is the name of the wildcard account. It applies to each user that a single sign-on proxy names in
	// user_header, and that has no account of its own.
	Everybody = "*"
	// maxNameLength is the longest account name in bytes. It allows any email address.
	maxNameLength = 254
)

// AdminAccess is the part of the admin section that says who may use the admin port. It can change without a restart.
type AdminAccess struct {
	Token  secret.String `yaml:"token" is:"reloadable"` // has the role admin
	Tokens []Account     `yaml:"tokens" is:"off reloadable" required:"name and role"`
	// UserHeader contains the name of a user that a single sign-on proxy has verified.
	UserHeader string `yaml:"user_header" is:"reloadable"`
	// TrustedProxies may send UserHeader and X-Forwarded-For to the admin port. server.trusted_proxies does not apply
	// here, because it often lists whole networks, in which any host could then claim to be an administrator.
	TrustedProxies []string `yaml:"trusted_proxies" is:"reloadable"`
}

// Account is a user or program that may use the admin port.
type Account struct {
	Name string `yaml:"name"`
	// Hash is the hash of the account's token, in the same form as for API keys. An account without a hash has no
	// token, and is for the user whom the proxy names in [AdminAccess.UserHeader].
	Hash secret.String `yaml:"hash"`
	Role Role          `yaml:"role"`
}

// StrongTokenLength is the length of 128 random bits in hex, which no rate of attempts can find. Only an admin token of
// at least this length can skip the queue of wrong tokens, with which a stranger could keep operators out.
const StrongTokenLength = 32

// NeedsLogin reports whether clients must authenticate. If they need not, the port is read-only.
func (a *AdminAccess) NeedsLogin() bool { return a.Token != "" || len(a.Tokens) > 0 }

// IsOpen reports whether anybody who reaches the admin port can use it: it has no accounts, or the token of
// docker-compose.yml.
func (a *AdminAccess) IsOpen() bool { return !a.NeedsLogin() || a.Token == devAdminToken }

// Validate returns all errors. They never quote a hash field, because someone may have pasted the token itself there.
func (a *AdminAccess) Validate() error {
	_, err := clientip.ParseNetworks("trusted_proxies", a.TrustedProxies)
	errs := []error{err, a.validateUserHeader()}
	if a.Token != "" && len(a.Token) < 16 {
		errs = append(errs, check.Errorf("token", "must have at least 16 characters, got %d", len(a.Token)))
	}

	hashes := map[[sha256.Size]byte]bool{sha256.Sum256([]byte(a.Token)): true}
	users := map[string]bool{}
	for i, account := range a.Tokens {
		path := fmt.Sprintf("tokens[%d]", i)
		errs = append(errs, check.Section(path, account.Validate()))

		sum, err := auth.ParseHash(account.Hash)
		switch {
		case account.Hash == "" && a.UserHeader == "":
			errs = append(errs, check.Errorf(path+".hash",
				"must be set unless user_header is; gateway admins generate NAME creates one"))
		case account.Hash == "" && users[account.Name]:
			errs = append(errs, check.Errorf(path+".name",
				"must be unique among the entries without a hash, got %q again", account.Name))
		case account.Hash == "":
			users[account.Name] = true
		case err == nil && hashes[sum]:
			errs = append(errs, check.Errorf(path+".hash",
				"must be unique and differ from admin.token, got the same token again"))
		default:
			hashes[sum] = true
		}
	}
	return errors.Join(errs...)
}

func (a *AdminAccess) validateUserHeader() error {
	switch {
	case a.UserHeader == "":
		return nil
	case len(a.TrustedProxies) == 0:
		return check.Errorf("trusted_proxies", "must have the address of the proxy that sends user_header, got none")
	case !slices.ContainsFunc(a.Tokens, func(account Account) bool { return account.Hash == "" }):
		return check.Errorf("tokens",
			"must have a name and a role without a hash for the users that user_header names, got none")
	case !httptoken.IsValid(a.UserHeader):
		return check.Errorf("user_header", "must be the name of a header, got %q", a.UserHeader)
	}
	return nil
}

// Validate returns all errors of an account.
func (a Account) Validate() error {
	errs := []error{check.OneOf("role", string(a.Role), string(RoleViewer), string(RoleOperator), string(RoleAdmin))}
	if !IsAccountName(a.Name) {
		errs = append(errs, check.Errorf("name", "must be 1 to %d printable characters, and not %s, got %.300q",
			maxNameLength, SharedTokenName, a.Name))
	}
	if a.Name == Everybody && a.Hash != "" {
		errs = append(errs, check.Errorf("name", `must not be "*" for a token`))
	}
	if _, err := auth.ParseHash(a.Hash); err != nil && a.Hash != "" {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// IsAccountName reports whether an account can have this name.
func IsAccountName(name string) bool {
	isPrintable := !strings.ContainsFunc(name, printable.IsUnprintable)
	return name != "" && name != SharedTokenName && len(name) <= maxNameLength && isPrintable
}
