package apikeys

import (
	"strings"
	"testing"
)

// Scopes are read from the claims scope and scp. There they would stay in force after an administrator has removed them
// from the scope of the key.
func TestClaimsCannotGrantScopes(t *testing.T) {
	t.Parallel()
	for _, claim := range []string{"scope", "scp"} {
		t.Run(claim, func(t *testing.T) {
			problems := Problems("shop", map[string]string{claim: "admin"})

			want := "claims." + claim + `: must not be a claim, got "admin"`
			if len(problems) != 1 || !strings.HasPrefix(problems[0].Error(), want) {
				t.Errorf("got %v, want %q", problems, want)
			}
		})
	}
}
