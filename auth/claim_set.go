package auth

import (
	"encoding/json"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/claimset"
)

// ClaimSet returns all claims of the user, for looking up blocks. It does not allocate.
func (p *Principal) ClaimSet() claimset.Set {
	return claimset.Unpack(p.record.field(claimSetField), p.sample)
}

// claimSetOf returns the claims of a token or a certificate, under the names that [findClaim] understands.
func claimSetOf(claims map[string]any) claimset.Set {
	var set claimset.Builder

	var addObject func(prefix string, object map[string]any)
	addObject = func(prefix string, object map[string]any) {
		for key, claim := range object {
			if len(prefix)+len(key) > claimset.MaxBytes {
				continue
			}

			name := prefix + key
			if nested, isObject := claim.(map[string]any); isObject {
				addObject(name+".", nested)
			} else {
				addClaim(&set, name, findClaim(claims, name)) // another claim with this name can take precedence
			}
		}
	}
	addObject("", claims)

	return set.Set()
}

// addClaim adds each value with which a claim would meet a [Requirement].
func addClaim(set *claimset.Builder, name string, claim any) {
	list, isList := claim.([]any)
	if !isList {
		list = []any{claim}
	}

	for _, element := range list {
		text, _ := scalarText(element)
		addText(set, name, text)

		// An operator may spell a number as the token does, such as 2.0.
		if number, isNumber := element.(json.Number); isNumber && number.String() != text {
			set.Add(name, number.String())
		}
	}
}

// addText adds a value. Scopes are a list that is separated by spaces, so it adds each of them too.
func addText(set *claimset.Builder, name, text string) {
	set.Add(name, text)

	if name == "scope" || name == "scp" {
		for scope := range strings.FieldsSeq(text) {
			set.Add(name, scope)
		}
	}
}

// ClaimSetOfUser returns the claims of a user whom an authorization service or a middleware has named.
func (v *Verifier) ClaimSetOfUser(user string, claims map[string]string) claimset.Set {
	var set claimset.Builder
	v.addTextClaims(&set, user, claims)
	return set.Set()
}

// ClaimSetOfKey returns the claims of the callers who use an API key.
func (v *Verifier) ClaimSetOfKey(k APIKey) claimset.Set {
	var set claimset.Builder
	v.addTextClaims(&set, revocation.APIKeyUser+k.Name, k.Claims)
	addText(&set, "scope", k.Scope)
	return set.Set()
}

// addTextClaims adds the claims of a source that has only text. Its only way to write a list is with commas, as in a
// header, so each element counts besides the whole text.
func (v *Verifier) addTextClaims(set *claimset.Builder, user string, claims map[string]string) {
	userClaim := v.issuers[0].userClaim
	set.Add(userClaim, user)
	if _, hasSub := claims["sub"]; !hasSub && userClaim != "sub" {
		set.Add("sub", user)
	}

	for name, text := range claims {
		if name == userClaim {
			continue // the user replaces this claim
		}

		addText(set, name, text)
		if strings.Contains(text, ",") {
			for element := range strings.SplitSeq(text, ",") {
				set.Add(name, strings.TrimSpace(element))
			}
		}
	}
}
