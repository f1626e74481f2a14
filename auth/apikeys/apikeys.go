// Package apikeys manages the API keys that administrators add while the cluster runs: their life cycle, their list and
// their last use. A [Store] keeps only the SHA-256 of each secret, in a replicated map. Package auth authenticates
// requests, and holds the keys from the configuration file.
package apikeys

import (
	"crypto/rand"
	"maps"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// GeneratedLength is the length of a secret from [Generate], in base32 characters.
const GeneratedLength = 52

// PlanClaim is the claim that names the plan of a key.
const PlanClaim = "plan"

// maxNameLength is the length limit for a key's name, in bytes.
const maxNameLength = 64

// Generate returns a secret of 256 random bits.
func Generate() string { return rand.Text() + rand.Text() }

// Problems checks the name and the claims of a key. Each error is a [check.FieldError].
func Problems(name string, claims map[string]string) []error {
	var problems []error
	if !isName(name) {
		problems = append(problems, check.Errorf("name", "must be 1 to 64 letters, digits and -._, got %.80q", name))
	}

	for _, claim := range slices.Sorted(maps.Keys(claims)) {
		// Scopes belong in the key's scope field. As a claim, they would still be granted after an administrator has
		// removed them from that field.
		if claim == "scope" || claim == "scp" {
			problems = append(problems, check.Errorf("claims."+claim,
				"must not be a claim, got %.80q; write it as the scope of the key", claims[claim]))
		}

		if err := header.CheckValue(claims[claim]); err != nil {
			problems = append(problems, check.Errorf("claims."+claim, "must be plain text, got one that %w", err))
		}
	}
	return problems
}

// isName reports whether s is a valid name for a key. It allows only characters that are safe in logs and headers.
func isName(s string) bool {
	const others = "-._"
	for _, r := range s {
		alnum := (r >= '0' && r <= '9') || (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
		if !alnum && !strings.ContainsRune(others, r) {
			return false
		}
	}

	// A name must not consist only of dots. It becomes a path segment in the admin API, and clients would resolve a
	// path such as /keys/.. before they send it.
	return strings.Trim(s, ".") != "" && len(s) <= maxNameLength
}
