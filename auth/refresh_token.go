package auth

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"unsafe"
)

// refreshToken describes a JWT that its issuer has marked as a refresh token. Such a token lives for weeks, and is only
// meant to be exchanged for access tokens. So only a route that requires the mark accepts it.
type refreshToken struct {
	rejection    error  // for all other routes; it names the mark
	isRequiredBy []bool // for each of Options.Requirements, whether it names a mark of the token
}

// isAcceptedBy reports whether a route accepts the token. requirement is its [Policy.Require].
func (t *refreshToken) isAcceptedBy(requirement int) bool {
	return requirement > 0 && t.isRequiredBy[requirement-1]
}

// size returns about how many bytes of memory t needs.
func (t *refreshToken) size() int {
	return int(unsafe.Sizeof(*t)) + len(t.rejection.Error()) + len(t.isRequiredBy)
}

// markRefreshToken records in id whether its JWT is a refresh token. The principal is cached for all routes, so the
// result covers all requirements. header can be nil.
func (v *Verifier) markRefreshToken(id *identity, header, claims map[string]any) {
	// A route cannot require a field of the header. So a mark there counts as the claim typ.
	if isRefreshMark("typ", header["typ"]) && !isRefreshMark("typ", claims["typ"]) {
		claims = maps.Clone(claims)
		claims["typ"] = header["typ"]
		for i, r := range v.requirements {
			id.requirementsMet[i] = r.isMetBy(claims, id.issuer)
		}
	}

	var marks []string
	for name, value := range claims {
		if isRefreshMark(name, value) {
			marks = append(marks, name)
		}
	}
	if len(marks) == 0 {
		return
	}

	name := slices.Min(marks) // the same on all nodes
	value, _ := scalarText(claims[name])
	id.refresh = &refreshToken{
		rejection: fmt.Errorf("%w: the JWT is a refresh token; a route accepts it only with "+
			"require: {claims: {%s: %s}}", ErrInvalid, name, value),
	}

	for _, r := range v.requirements {
		isRequired := slices.ContainsFunc(marks, func(mark string) bool { return r.names(mark, claims[mark]) })
		id.refresh.isRequiredBy = append(id.refresh.isRequiredBy, isRequired)
	}
}

// isRefreshMark reports whether a claim says that its JWT is a refresh token. No standard defines such a claim, so
// these are the conventions of libraries and identity providers.
func isRefreshMark(name string, claim any) bool {
	value, ok := scalarText(claim)
	if !ok {
		return false
	}

	switch foldSpelling(name) {
	case "type": // Flask-JWT-Extended
		return isRefreshType(value)
	case "typ", "tokentype", "tokenuse": // Keycloak, Simple JWT
		// Keycloak's offline tokens are refresh tokens that outlive the session. In the claim type, which is not only
		// about tokens, "offline" could describe the user.
		return isRefreshType(value) || foldSpelling(value) == "offline"
	case "refresh", "isrefresh", "isrefreshtoken":
		return value == "true"
	case "scope":
		// Beside other scopes, it only says that the client may also get a refresh token.
		return value == "refresh_token"
	}
	return false
}

// isRefreshType reports whether the name of a token type means a refresh token.
func isRefreshType(name string) bool {
	switch strings.TrimPrefix(foldSpelling(name), "application/") {
	case "refresh", "refreshtoken", "refresh+jwt", "rt+jwt", "urn:ietf:params:oauth:tokentype:refreshtoken":
		return true
	}
	return false
}

// foldSpelling gives token_type, tokenType and TOKEN-TYPE one spelling.
func foldSpelling(name string) string {
	dropSeparator := func(r rune) rune {
		if r == '_' || r == '-' || r == ' ' {
			return -1
		}
		return r
	}
	return strings.Map(dropSeparator, strings.ToLower(name))
}
