package exceptions

import (
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/claimset"
	"github.com/go-api-gateway-pro/gateway/internal/printable"
)

// claimBlock is the block of all callers whose claim has a value.
type claimBlock struct {
	claim, value string
	terms        *Terms
}

func (b claimBlock) exception() Exception {
	return Exception{Subject{Claim: b.claim, Value: b.value}, *b.terms}
}

// FindClaim returns a block of any of a caller's claims. It takes one map lookup for each of them, and none while no
// claim is blocked. l can be nil.
func (l *List) FindClaim(claims claimset.Set) (_ Exception, isBlocked bool) {
	if l == nil || !l.hasClaims.Load() {
		return Exception{}, false
	}

	l.mu.RLock()
	defer l.mu.RUnlock()

	for hash := range claims.All() {
		if block, exists := l.claims[hash]; exists && block.terms.isInEffect(l.now()) {
			return block.exception(), true
		}
	}
	return Exception{}, false
}

// ClaimText returns the claim of a block as NAME=VALUE, or "" for other subjects. A part that could be misread is
// quoted.
func (s Subject) ClaimText() string {
	if s.Claim == "" {
		return ""
	}
	return quoteIfAny(s.Claim, ` "=`) + "=" + quoteIfAny(s.Value, ` "`)
}

// quoteIfAny quotes a text that has any of the characters, or an unprintable one.
func quoteIfAny(text, characters string) string {
	if strings.ContainsAny(text, characters) || strings.ContainsFunc(text, printable.IsUnprintable) {
		return strconv.Quote(text)
	}
	return text
}
