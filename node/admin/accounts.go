package admin

import (
	"crypto/sha256"
	"net/netip"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// user is the sender of a request. It is the response of GET /whoami.
type user struct {
	Name   string      `json:"name"`
	Role   config.Role `json:"role"` // a user with an empty role may do nothing
	Method authMethod  `json:"method"`
}

// authMethod is how a user was recognized.
type authMethod string

const (
	authUnknown authMethod = ""
	authOpen    authMethod = "open" // the port needs no login
	authToken   authMethod = "token"
	authCookie  authMethod = "cookie"
	authProxy   authMethod = "proxy"
)

// accounts is a compiled [config.AdminAccess]. It is immutable.
type accounts struct {
	*config.AdminAccess

	// byHash holds the accounts that have a token, by the token's hash. The lookup is safe against timing attacks,
	// because attackers cannot choose the hash of their input.
	byHash  map[[sha256.Size]byte]*tokenAccount
	roles   map[string]config.Role // roles of the users that a proxy names
	proxies *clientip.Resolver
}

// tokenAccount is an account with a token.
type tokenAccount struct {
	name     string
	role     config.Role
	sessions sessionCipher
}

// user returns the account's user. If a is nil, it returns an unknown user.
func (a *tokenAccount) user(method authMethod) user {
	if a == nil {
		return user{}
	}
	return user{Name: a.name, Role: a.role, Method: method}
}

// compileAccounts compiles the access settings, which must have been validated.
func compileAccounts(access *config.AdminAccess) *accounts {
	a := &accounts{
		AdminAccess: access,
		byHash:      map[[sha256.Size]byte]*tokenAccount{},
		roles:       map[string]config.Role{},
	}
	a.proxies, _ = clientip.NewResolver(access.TrustedProxies, clientip.DefaultIPv6Prefix)

	add := func(sum [sha256.Size]byte, name string, role config.Role) {
		a.byHash[sum] = &tokenAccount{name: name, role: role, sessions: newSessionCipher(sum)}
	}
	if access.Token != "" {
		add(sha256.Sum256([]byte(access.Token)), config.SharedTokenName, config.RoleAdmin)
	}

	// An account without a hash belongs to a user whom a proxy authenticates.
	for _, account := range access.Tokens {
		if account.Hash == "" {
			a.roles[account.Name] = account.Role
		} else if sum, err := auth.ParseHash(account.Hash); err == nil {
			add(sum, account.Name, account.Role)
		}
	}

	return a
}

// withToken returns the account of a token, or nil.
func (a *accounts) withToken(token string) *tokenAccount {
	return a.byHash[sha256.Sum256([]byte(token))]
}

// namedByProxy returns the user that a trusted proxy names in its header. found reports whether such a proxy has sent
// the header; if its value is invalid, u is an unknown user.
//
// Accounts with a token do not count here. Otherwise, somebody who can choose a user name at the identity provider
// could impersonate a script's account.
func (a *accounts) namedByProxy(sent credentials) (u user, found bool) {
	names := sent.header.PeekAll(a.UserHeader)
	if len(names) == 0 || !a.proxies.IsTrustedProxy(sent.conn.peer.Addr()) {
		return user{}, false
	}

	name := string(names[0])
	if len(names) > 1 || !config.IsAccountName(name) { // the proxy may have kept a value that the client sent
		return user{}, true
	}

	role, isListed := a.roles[name]
	if !isListed {
		role = a.roles[config.Everybody]
	}

	return user{Name: name, Role: role, Method: authProxy}, true
}

// clientIP returns the address of a client behind the trusted proxies.
func (a *accounts) clientIP(sent credentials) netip.Addr {
	return a.proxies.ClientIP(sent.conn.peer.Addr(), sent.header.PeekAll(fiber.HeaderXForwardedFor))
}
