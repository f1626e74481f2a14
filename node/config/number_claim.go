package config

import (
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// ParseNumberClaim reads the value of a claim in number_from: a decimal number, such as 20, -3, 0.4 or 2e1. It rounds
// down, and returns a number from 0 to [limiter.MaxQuota]. For any other text, it returns 0 and false.
func ParseNumberClaim(text string) (number int, isNumber bool) {
	text = strings.TrimSpace(text)

	// ParseFloat also accepts Inf, NaN and hexadecimal numbers.
	isForeign := func(r rune) bool { return !strings.ContainsRune("0123456789+-.eE", r) }
	if strings.ContainsFunc(text, isForeign) {
		return 0, false
	}

	// A number that is out of range becomes an infinity with its sign.
	value, err := strconv.ParseFloat(text, 64)
	if err != nil && !errors.Is(err, strconv.ErrRange) {
		return 0, false
	}
	return int(min(max(value, 0), limiter.MaxQuota)), true
}

// numberClaim is a claim that a number_from reads.
type numberClaim struct {
	name      string
	limitPath string // of the first limit that reads it
}

// findNumberClaims returns each claim that a number_from reads, once.
func (c *Config) findNumberClaims() (found []numberClaim) {
	for _, l := range c.allLimits() {
		name, isClaim := strings.CutPrefix(l.config.NumberFrom, limiter.ScopeClaim+":")
		if isClaim && !slices.ContainsFunc(found, func(claim numberClaim) bool { return claim.name == name }) {
			found = append(found, numberClaim{name: name, limitPath: l.path})
		}
	}
	return found
}

// checkNumberClaims returns a [check.FieldError] if a claim in the number_from of a limit is no number.
func (c *Config) checkNumberClaims(claims map[string]string) error {
	for _, claim := range c.numberClaims() {
		value := claims[claim.name]
		if _, isNumber := ParseNumberClaim(value); value != "" && !isNumber {
			return check.Errorf("claims."+claim.name, "must be a number, because %s.number_from reads it, got %q",
				claim.limitPath, value)
		}
	}
	return nil
}
