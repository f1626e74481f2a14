package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// A route without issuers accepts every kind of credential. That is a hole if customers have API keys for /api/*, and
// /staff/* is meant for the JWTs of employees. A file shows that its keys are only for some routes if a route names
// api_keys in issuers, and leaves out another issuer. Every other route that such a key would open must then write
// issuers. The same holds for client certificates.
//
// Removing a key never causes an error, so this check cannot block the reload that removes a leaked one.

// certificateIssuer stands for all client certificates in a route's issuers setting.
const certificateIssuer = "client_certificates"

// rejectStrayCredentials reports routes that accept the credentials of other routes without saying so.
func (c *Config) rejectStrayCredentials() error {
	issuers := c.issuersInUse()
	acceptsAllByDefault := c.source.IsSet("defaults.issuers") && len(c.Defaults.Issuers) == 0
	if len(issuers) < 2 || acceptsAllByDefault {
		return nil // all routes are meant for the same callers
	}

	keyRoutes := c.routesReservedFor(auth.APIKeyIssuer, issuers)
	certificateRoutes := c.routesReservedFor(certificateIssuer, issuers)
	holders := c.keyHolders(keyRoutes)

	// findStray returns the issuer whose credentials would open a route by accident, and describes them.
	findStray := func(r *Route) (issuer, credentials string) {
		switch {
		case !r.AuthRequired || len(r.Issuers) > 0:
			return "", "" // auth_optional admits the owner of a key even without it
		case r.Require.OfUser() != nil && len(keyRoutes) > 0:
			return auth.APIKeyIssuer, holders.find(r.Require.OfUser())
		case len(keyRoutes) > 0:
			return auth.APIKeyIssuer, fmt.Sprintf("the API keys for routes[%d]", keyRoutes[0])
		case len(certificateRoutes) > 0 && r.Require.OfUser() == nil:
			return certificateIssuer, fmt.Sprintf("the client certificates for routes[%d]", certificateRoutes[0])
		}
		return "", ""
	}

	var errs []error
	for i := range c.Routes {
		r := &c.Routes[i]
		issuer, credentials := findStray(r)
		if credentials == "" || c.writes(i, "issuers") {
			continue
		}
		if r.IsVariant() {
			if _, inherited := findStray(&c.Routes[c.BaseOf(i)]); inherited != "" {
				continue // the base route gets the error
			}
		}

		errs = append(errs, check.Errorf(fmt.Sprintf("routes[%d].issuers", i),
			"must be written, because %s would open this route too; %s, or, to accept all, write issuers: []",
			credentials, issuersAdvice(without(issuers, []string{issuer}))))
	}
	return errors.Join(errs...)
}

// apiKeyNotes names the routes that any API key opens, in a file that also has other credentials. It is no error,
// because a file in which no route is reserved for keys may well mean them for all routes.
func (c *Config) apiKeyNotes() []string {
	issuers := c.issuersInUse()
	if len(issuers) < 2 || !slices.Contains(issuers, auth.APIKeyIssuer) || c.source.IsSet("defaults.issuers") {
		return nil
	}

	isOpened := func(i int) bool {
		r := &c.Routes[i]
		return r.AuthRequired && r.Require.OfUser() == nil && !c.writes(i, "issuers")
	}

	var routes []int
	for i := range c.Routes {
		repeatsBase := c.Routes[i].IsVariant() && isOpened(c.BaseOf(i))
		if isOpened(i) && !repeatsBase {
			routes = append(routes, i)
		}
	}
	if len(routes) == 0 {
		return nil
	}

	return []string{fmt.Sprintf("every API key opens these routes, whatever its scope: %s. "+
		"To keep keys out, %s, or, to accept all, write issuers: [].",
		c.describeRoutes(routes), issuersAdvice(without(issuers, []string{auth.APIKeyIssuer})))}
}

// issuersAdvice says how a route accepts only these issuers.
func issuersAdvice(issuers []string) string {
	if slices.Contains(issuers, "") {
		return "add name: users to jwt and write issuers: [users]"
	}
	return "write issuers: [" + strings.Join(issuers, ", ") + "]"
}

// issuersInUse returns the names of the issuers for which the file expects credentials. The name of a single entry of
// jwt can be empty.
func (c *Config) issuersInUse() (names []string) {
	if c.JWT.VerifiesTokens() {
		for _, entry := range c.JWT {
			names = append(names, entry.Name)
		}
	}

	// Keys can also be added while the node runs.
	namesKeys := func(r Route) bool { return slices.Contains(r.Issuers, auth.APIKeyIssuer) }
	if len(c.APIKeys) > 0 || slices.ContainsFunc(c.Routes, namesKeys) {
		names = append(names, auth.APIKeyIssuer)
	}
	if c.Server.TLS.ClientCAFile != "" {
		names = append(names, certificateIssuer)
	}
	return names
}

// routesReservedFor returns the routes that name an issuer, but not all of them.
func (c *Config) routesReservedFor(issuer string, all []string) (routes []int) {
	for i := range c.Routes {
		named := c.Routes[i].Issuers
		if slices.Contains(all, issuer) && slices.Contains(named, issuer) && len(without(all, named)) > 0 {
			routes = append(routes, i)
		}
	}
	return routes
}

// grant is one value of a claim. Scopes are values of the claim scope.
type grant struct{ claim, value string }

// keyHolders has the scopes and claims that API keys are known to have.
type keyHolders struct {
	descriptions []string        // one for each key in the file, and for the keys of each route
	byGrant      map[grant][]int // sorted indexes in descriptions
}

// keyHolders collects the keys in the file, and the keys that keyRoutes require, which may be added while a node runs.
func (c *Config) keyHolders(keyRoutes []int) *keyHolders {
	holders := &keyHolders{byGrant: map[grant][]int{}}
	add := func(description string, has *auth.Requirement) {
		for _, g := range slices.Concat(conditionsOf(has)...) {
			holders.byGrant[g] = append(holders.byGrant[g], len(holders.descriptions))
		}
		holders.descriptions = append(holders.descriptions, description)
	}

	for _, i := range keyRoutes {
		if required := c.Routes[i].Require.OfUser(); required != nil {
			add(fmt.Sprintf("the API keys for routes[%d]", i), required)
		}
	}
	for _, key := range c.APIKeys {
		claims := map[string][]string{}
		for claim, value := range key.Claims {
			claims[claim] = []string{value}
		}
		add("the API key "+c.source.AsWritten(key.Name), &auth.Requirement{Scope: key.Scope, Claims: claims})
	}
	return holders
}

// conditionsOf returns, for each scope and claim of a requirement, the grants of which a caller needs one.
func conditionsOf(required *auth.Requirement) (conditions [][]grant) {
	for scope := range strings.FieldsSeq(required.Scope) {
		conditions = append(conditions, []grant{{"scope", scope}})
	}
	for _, claim := range slices.Sorted(maps.Keys(required.Claims)) {
		var accepted []grant
		for _, value := range required.Claims[claim] {
			accepted = append(accepted, grant{claim, value})
		}
		conditions = append(conditions, accepted)
	}
	return conditions
}

// find describes keys that meet a requirement, or returns "" if there are none.
func (h *keyHolders) find(required *auth.Requirement) string {
	conditions := conditionsOf(required)
	if len(conditions) == 0 {
		return ""
	}

	meetsAll := func(holder int) bool {
		isHeld := func(g grant) bool {
			_, found := slices.BinarySearch(h.byGrant[g], holder)
			return found
		}
		isUnmet := func(accepted []grant) bool { return !slices.ContainsFunc(accepted, isHeld) }
		return !slices.ContainsFunc(conditions, isUnmet)
	}
	countHolders := func(accepted []grant) (count int) {
		for _, g := range accepted {
			count += len(h.byGrant[g])
		}
		return count
	}

	// There may be a key and a route for each customer, so try only the keys that meet the rarest condition.
	rarest := slices.MinFunc(conditions, func(a, b []grant) int { return countHolders(a) - countHolders(b) })
	for _, g := range rarest {
		if n := slices.IndexFunc(h.byGrant[g], meetsAll); n >= 0 {
			return h.descriptions[h.byGrant[g][n]]
		}
	}
	return ""
}
