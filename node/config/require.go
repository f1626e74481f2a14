package config

import (
	"errors"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
)

// requireJSON is the key of [Require.JSON] in a route. It is an access rule of its own, because it says nothing about
// who the caller is.
const requireJSON = "require.json"

// Require lists what a request must have: the scopes and claims of its user, and values in its body.
type Require struct {
	auth.Requirement `yaml:",inline"`

	// JSON maps fields of the body to their accepted values.
	JSON jsonfield.Condition `yaml:"json" is:"single pattern"`
}

// OfUser returns the required scopes and claims, or nil if there are none. r can be nil.
func (r *Require) OfUser() *auth.Requirement {
	if r == nil || (r.Scope == "" && len(r.Claims) == 0) {
		return nil
	}
	return &r.Requirement
}

// OfBody returns the required values of JSON fields, which can be none. r can be nil.
func (r *Require) OfBody() jsonfield.Condition {
	if r == nil {
		return nil
	}
	return r.JSON
}

// Validate returns all errors of the section.
func (r *Require) Validate() error {
	switch {
	case r.OfUser() == nil && len(r.JSON) == 0:
		return check.Errorf("scope", "must name a scope unless claims or json is set, got nothing")
	case len(r.JSON) == 0: // json: {} does without the values of defaults or of a broader route
		return r.Requirement.Validate()
	case r.OfUser() == nil:
		return r.JSON.Validate("json")
	}
	return errors.Join(r.Requirement.Validate(), r.JSON.Validate("json"))
}

// demandsAll reports whether own has all the claims and scopes in needed. Both can be nil.
func demandsAll(own, needed *Require) bool {
	if own.OfUser() == nil || needed.OfUser() == nil {
		return needed.OfUser() == nil
	}

	for claim, values := range needed.Claims {
		if !slices.Equal(own.Claims[claim], values) {
			return false
		}
	}
	for scope := range strings.FieldsSeq(needed.Scope) {
		if !slices.Contains(strings.Fields(own.Scope), scope) {
			return false
		}
	}
	return true
}

// demandsAllJSON reports whether own accepts, for each JSON field in needed, only values that needed lists. Both can be
// nil.
func demandsAllJSON(own, needed *Require) bool {
	for path, values := range needed.OfBody() {
		ownValues := own.OfBody()[path]
		if len(ownValues) == 0 || len(without(ownValues, values)) > 0 {
			return false
		}
	}
	return true
}
