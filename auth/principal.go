package auth

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/claimset"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// Principal is an authenticated user. It is cached and shared between requests, so it must not be
// modified. Its strings remain valid after the request. Reading it does not allocate, apart from [Principal.Claims].
type Principal struct {
	// User is the value of the user claim, with the issuer's user_prefix before it. It is never empty.
	User string
	// Issuer is the name of the issuer.
	Issuer string

	// record has all that differs between the tokens of an issuer, see record.go. User is a part of it.
	record      record
	headerNames record          // of the issuer's forward_claims, sorted by claim
	sample      claimset.Sample // see [claimSampler]

	key     *keySecret    // is nil unless the credential is an API key
	refresh *refreshToken // is nil unless the credential is a refresh token
}

// setRecord sets the record, and the user in it.
func (p *Principal) setRecord(r record) {
	p.record = r
	p.User = r.field(userField)
}

// Headers iterates over the forwarded claims, sorted by claim.
func (p *Principal) Headers() iter.Seq[Header] {
	return func(yield func(Header) bool) {
		names := p.headerNames
		values := record(p.record.field(headersField))

		for names != "" {
			var h Header
			h.Name, names = names.cut()
			h.Value, values = values.cut()
			if h.Value == sameAsUser {
				h.Value = p.User
			}

			if h.Value != "" && !yield(h) {
				return
			}
		}
	}
}

// Meets reports whether the user meets the requirement with a number from [InternRequirement]. Everybody meets the
// number 0, which stands for no requirement. The zero Principal meets no other.
func (p *Principal) Meets(requirement int) bool {
	if requirement == 0 {
		return true
	}

	isMet := p.record.field(requirementsField)
	return requirement <= len(isMet) && isMet[requirement-1] == 1
}

// Claim returns the value of the claim Options.Claims[i], formatted as for a forwarded header, or "" if there is none.
func (p *Principal) Claim(i int) string {
	if value := p.claimValue(i); value != textlessClaim {
		return value
	}
	return ""
}

// HasTextlessClaim reports whether the claim Options.Claims[i] has a value that [Principal.Claim] cannot return, such
// as an object. Null and the empty string are no values.
func (p *Principal) HasTextlessClaim(i int) bool { return p.claimValue(i) == textlessClaim }

// claimValue returns an element of [identity.claimValues], or "" if there is none with this index.
func (p *Principal) claimValue(i int) string {
	return record(p.record.field(claimValuesField)).field(i)
}

// tokenID returns the claim jti, or "".
func (p *Principal) tokenID() string { return p.record.field(tokenIDField) }

// issuedAt returns the claim iat, or the start of 1970.
func (p *Principal) issuedAt() time.Time {
	milliseconds, _ := binary.Varint([]byte(p.record.field(issuedAtField)))
	return time.UnixMilli(milliseconds)
}

// textlessClaim stands for such a value. No claim has this text, because it is not valid in a header.
const textlessClaim = "\x00"

// Claims returns a copy of all claims, or nil without [Options.KeepsAllClaims]. Numbers are [json.Number].
func (p *Principal) Claims() (claims map[string]any) {
	decoder := json.NewDecoder(strings.NewReader(p.record.field(allClaimsField)))
	decoder.UseNumber()
	_ = decoder.Decode(&claims) // fails only if the claims were not kept
	return claims
}

// Header is a request header for the upstream. Its value contains no control characters.
type Header struct {
	Name  string
	Value string
}

// forwardedClaim maps a claim to a header.
type forwardedClaim struct {
	claim  string
	header string
}

// sortedForwardedClaims turns forward_claims into a list. It sorts by claim, to keep the order of the headers stable.
func sortedForwardedClaims(claims map[string]string) []forwardedClaim {
	list := make([]forwardedClaim, 0, len(claims))
	for _, claim := range slices.Sorted(maps.Keys(claims)) {
		list = append(list, forwardedClaim{claim: claim, header: claims[claim]})
	}
	return list
}

// headerNamesOf returns the names of the headers for these claims.
func headerNamesOf(claims []forwardedClaim) record {
	var names []byte
	for _, f := range claims {
		names = appendField(names, f.header)
	}
	return record(names)
}

// identityOf creates an identity from verified claims. settings says which claim names the user and which claims are
// forwarded. issuerName is the name by which routes can require the issuer.
func (v *Verifier) identityOf(claims map[string]any, settings *issuer, issuerName string) (identity, error) {
	user, err := claimText(findClaim(claims, settings.userClaim))
	if err != nil {
		return identity{}, fmt.Errorf("%w: claim %q %w", ErrInvalid, settings.userClaim, err)
	}
	if user == "" {
		return identity{}, fmt.Errorf("%w: claim %q is missing or names no user", ErrInvalid, settings.userClaim)
	}

	id := identity{user: user, issuer: issuerName, headerNames: settings.headerNames}
	for _, name := range v.claimNames {
		claim := findClaim(claims, name)
		text := forwardedText(claim)
		if text == "" && claim != nil && claim != "" {
			text = textlessClaim
		}
		id.claimValues = append(id.claimValues, text)
	}
	for _, r := range v.requirements {
		id.requirementsMet = append(id.requirementsMet, r.isMetBy(claims, issuerName))
	}

	for _, f := range settings.forwardedClaims {
		id.headerValues = append(id.headerValues, forwardedText(findClaim(claims, f.claim)))
	}
	return id, nil
}

// keepClaims stores the claims in an identity, for [Principal.ClaimSet] and [Principal.Claims].
func (v *Verifier) keepClaims(id *identity, claims map[string]any, set claimset.Set) {
	id.claimSet = set

	if v.keepsClaims {
		id.allClaims, _ = json.Marshal(claims) // cannot fail: the claims came from JSON, or are strings
	}
}

// findClaim returns the claim that a name in the configuration refers to, or nil. A claim with exactly this name takes
// precedence, such as Auth0's https://example.com/roles. Otherwise the name is a path into nested objects, such as
// Keycloak's realm_access.roles. The parts of a path can contain dots too.
func findClaim(claims map[string]any, name string) any {
	if claim, exists := claims[name]; exists {
		return claim
	}

	// Try each dot as the separator, from right to left.
	for i := strings.LastIndexByte(name, '.'); i >= 0; i = strings.LastIndexByte(name[:i], '.') {
		if object, isObject := claims[name[:i]].(map[string]any); isObject {
			if claim := findClaim(object, name[i+1:]); claim != nil {
				return claim
			}
		}
	}
	return nil
}

// forwardedText converts a claim to a header value. It silently omits values that a header cannot carry, such as a list
// element with a comma in it. They are not an error, because users cannot change their claims, and a group with an odd
// name would lock them out.
func forwardedText(claim any) string {
	if list, isList := claim.([]any); isList {
		claim = slices.DeleteFunc(slices.Clone(list), func(element any) bool {
			_, err := claimText([]any{element})
			return err != nil
		})
	}

	text, err := claimText(claim)
	if err != nil {
		return ""
	}
	return text
}

// claimText converts a claim to text, and joins the elements of a list with commas. Objects and null become "". It
// returns an error if the text is not safe in a header.
func claimText(claim any) (string, error) {
	list, isList := claim.([]any)
	if !isList {
		text, _ := scalarText(claim)
		return text, header.CheckValue(text)
	}

	parts := make([]string, 0, len(list))
	for _, element := range list {
		text, ok := scalarText(element)
		if !ok {
			return "", nil
		}

		// Reject commas, because ["a,admin"] would be joined to the same text as ["a","admin"].
		if strings.Contains(text, ",") {
			return "", errComma
		}
		if err := header.CheckValue(text); err != nil {
			return "", err
		}

		parts = append(parts, text)
	}
	return strings.Join(parts, ","), nil
}

// scalarText converts a string, number or boolean. ok is false for other types.
func scalarText(claim any) (text string, ok bool) {
	switch v := claim.(type) {
	case string:
		return v, true
	case json.Number:
		return numberText(v), true
	case bool:
		return strconv.FormatBool(v), true
	}
	return "", false
}

// numberText writes a whole number as an integer, because some issuers encode 20 as 20.0 or 2e1. Other numbers keep
// their spelling. It uses exact arithmetic, because a float64 would give two large IDs the same text.
func numberText(number json.Number) string {
	// maxDigits bounds the length and the exponent, so that 1e999999999 is never expanded. A 128-bit ID has 39 digits.
	const maxDigits = 64

	text := number.String()
	if len(text) > maxDigits || !strings.ContainsAny(text, ".eE") {
		return text
	}

	if i := strings.IndexAny(text, "eE"); i >= 0 {
		exponent, err := strconv.Atoi(text[i+1:])
		if err != nil || exponent < -maxDigits || exponent > maxDigits {
			return text
		}
	}

	value, ok := new(big.Rat).SetString(text)
	if !ok || !value.IsInt() {
		return text
	}
	return value.Num().String()
}

// Identify returns the principal for a user that another service has authenticated. The claims are treated as if the
// first entry of jwt had issued them. It fails if the user has the prefix of API keys or client certificates.
func (v *Verifier) Identify(user string, claims map[string]string) (Principal, error) {
	id, all, err := v.identify(user, claims)
	if err != nil {
		return Principal{}, err
	}

	v.keepClaims(&id, all, v.ClaimSetOfUser(user, claims))
	return id.principal(), nil
}

// IdentifyAfterMiddleware is like [Verifier.Identify], but the result has neither [Principal.Claims] nor a
// [Principal.ClaimSet]. It runs for each request, when the middleware has finished and the blocks have been checked.
func (v *Verifier) IdentifyAfterMiddleware(user string, claims map[string]string) (Principal, error) {
	id, _, err := v.identify(user, claims)
	if err != nil {
		return Principal{}, err
	}
	return id.principal(), nil
}

// identify also returns the claims that a token for the user would have.
func (v *Verifier) identify(user string, claims map[string]string) (identity, map[string]any, error) {
	if isReservedUser(user) {
		return identity{}, nil, errReservedUser
	}

	settings := v.issuers[0]
	all := map[string]any{"sub": user}
	for name, value := range claims {
		all[name] = value
	}
	all[settings.userClaim] = user

	const noIssuer = ""

	id, err := v.identityOf(all, settings, noIssuer)
	return id, all, err
}

// HeaderProblem returns why a header cannot carry a claim, or "".
func HeaderProblem(name string) string {
	if !httptoken.IsValid(name) {
		return "must be a header name (letters, digits and !#$%&'*+-.^_`|~)"
	}
	if header.ClassOf(name)&^header.ClientAddress != 0 {
		return "must not be a header that HTTP or the gateway itself uses"
	}
	return ""
}
