package auth

import (
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

const (
	// MaxNameBytes is the size of the longest [PrintableName]. Blocks and revocations can store that much.
	MaxNameBytes = 512
	// keptNameBytes is how much of a name stays readable in [PrintableName]. That includes the user_prefix.
	keptNameBytes = 128
	// ellipsis separates that part from the hash.
	ellipsis = "..."
)

// PrintableName returns the name of a user in the access log. Blocks and revocations accept it besides the exact name.
//
// That is the user itself, unless an operator could not copy it from the log into a command: because it is too long,
// has unprintable characters, or would be refused as a pasted JWT. Such a name is replaced by its start and its hash.
// Otherwise, users who choose their own names could avoid being blocked. An imitation is hashed too.
func PrintableName(user string) string {
	if len(user) <= MaxNameBytes && isPrintable(user) && !IsJWT(user) && !IsImitation(user) {
		return user
	}

	toPrintable := func(r rune) rune {
		if printable.IsUnprintable(r) {
			return '_'
		}
		return r
	}
	start := strings.Map(toPrintable, user[:min(len(user), keptNameBytes)])
	return start + ellipsis + secret.Hash(user)
}

// isPrintable reports whether a name has no unprintable character. It runs several times for each request, so it
// skips plain ASCII without decoding it.
func isPrintable(name string) bool {
	plain := 0
	for plain < len(name) && ' ' <= name[plain] && name[plain] <= '~' {
		plain++
	}
	return !strings.ContainsFunc(name[plain:], printable.IsUnprintable)
}

// IsImitation reports whether a name looks like the hashed [PrintableName] of another user. A block of that name would
// hit the other user.
func IsImitation(user string) bool {
	const hashDigits = 32
	return len(user) > hashDigits && strings.HasSuffix(user[:len(user)-hashDigits], ellipsis+secret.HashPrefix)
}

// IsJWT reports whether text has the form of a JWT, whoever has issued it. It can begin with "Bearer ".
func IsJWT(text string) bool {
	token := strings.TrimPrefix(strings.TrimSpace(text), "Bearer ")

	// This runs for each request, so do not parse ordinary names. A JSON object begins with "e" in Base64.
	if !strings.HasPrefix(token, "e") || strings.Count(token, ".") != 2 {
		return false
	}

	if checkComplexity(token) != nil {
		return false
	}

	return parseUnverified(token, &rawClaims{}) == nil
}
