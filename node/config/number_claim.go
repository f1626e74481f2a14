package config

import (
	"errors"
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

// checkNumberClaims returns a [check.FieldError] if a claim in the number_from of one of the limits is no number.
func checkNumberClaims(limits []limitAt, claims map[string]string) error {
	for _, l := range limits {
		name, isClaim := strings.CutPrefix(l.config.NumberFrom, limiter.ScopeClaim+":")
		if !isClaim || claims[name] == "" {
			continue
		}

		if _, isNumber := ParseNumberClaim(claims[name]); !isNumber {
			return check.Errorf("claims."+name, "must be a number, because %s.number_from reads it, got %q",
				l.path, claims[name])
		}
	}
	return nil
}
