package limits

import (
	"fmt"
	"hash/crc32"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
)

// An override is a number that an operator has set for one bucket, see package exceptions. It is looked up for each
// request, so it applies to tokens that are already in use.

// NewOverride returns an override for a bucket, without its expiry and author. Either number or isUnlimited must be
// set. The error is a [check.FieldError].
func (found Lookup) NewOverride(number *int, isUnlimited bool) (exceptions.Exception, error) {
	if err := found.named.checkOverride(number, isUnlimited); err != nil {
		return exceptions.Exception{}, err
	}

	if isUnlimited {
		number = nil
	}
	return exceptions.Exception{
		Subject:     found.Subject(),
		Number:      number,
		IsUnlimited: isUnlimited,
		Unit:        found.rule.unit,
	}, nil
}

func (l *Limit) checkOverride(number *int, isUnlimited bool) error {
	switch {
	case l.Scope == limiter.ScopeGlobal:
		return check.Errorf("limit", "must count each caller separately, got the global limit %q; "+
			"change it in the configuration", l.Label())
	case l.countsFailures():
		return check.Errorf("limit", "must not count failed logins, got %q; to end a lockout, run gateway limits reset",
			l.Label())
	case l.plan != "":
		return check.Errorf("limit", "must be written without %s, because an override holds in every plan, got %q",
			planSeparator+l.plan, l.Label())
	case number == nil:
		return check.If(!isUnlimited, "number",
			"must be 0, unlimited or from %d to %d, got nothing", l.maxCost, l.MaxNumber())
	case isUnlimited:
		return check.If(*number != 0, "number", "must not be used together with unlimited, got %d", *number)
	}

	isInRange := l.maxCost <= *number && *number <= l.MaxNumber()
	return check.If(*number != 0 && !isInRange, "number",
		"must be 0, unlimited or from %d to %d, got %d", l.maxCost, l.MaxNumber(), *number)
}

// Subject returns the subject of the bucket's override.
func (found Lookup) Subject() exceptions.Subject { return found.rule.subject(found.holder) }

// subject names one of the limit's buckets as an operator does. One override holds for the buckets of all plans.
func (l *Limit) subject(h holder) exceptions.Subject {
	if h.isAnonymous {
		return exceptions.Subject{Limit: l.byIP.ID, Key: h.key}
	}
	return exceptions.Subject{Limit: l.nameInOverrides(), Key: h.key}
}

// nameInOverrides returns the name under which the limit's overrides are stored. Those of a lifetime are credits that
// customers have paid for, so they have its ID, which survives an edit as the counts do.
func (l *Limit) nameInOverrides() string {
	if l.Window == limiter.Lifetime {
		return l.ID
	}
	return l.Label()
}

// WithLabel returns an override with the name that operators use for its limit.
func (s *Set) WithLabel(e exceptions.Exception) exceptions.Exception {
	if l := s.byName[e.Limit]; l != nil && l.nameInOverrides() == e.Limit {
		e.Limit = l.Label()
	}
	return e
}

// unitOf returns a checksum of the settings that give a limit's number its meaning, for [exceptions.Terms.Unit]. The
// result is stored, so it must be equal in all releases.
func unitOf(l *Limit) uint32 {
	// What a customer has bought stays as long as what they have spent.
	if l.Window == limiter.Lifetime {
		return crc32.ChecksumIEEE([]byte(l.Window))
	}

	settings := fmt.Appendln(nil, l.Kind, l.Period, l.Window, l.Config.KeyBy.String(), l.CostFrom)
	return crc32.ChecksumIEEE(settings)
}

// Override is an element of the response of GET /overrides.
type Override struct {
	exceptions.Exception

	// IsUnused means that a reload has removed the limit, or changed its kind, period, key_by or cost_from. The
	// last two do not matter for a lifetime.
	IsUnused bool `json:"unused,omitempty"`
}

// Overrides returns all overrides that have not expired.
func (s *Set) Overrides() []Override {
	units := map[string]uint32{}
	for _, l := range s.All {
		units[l.nameInOverrides()] = l.unit
		units[l.byIP.ID] = l.unit
	}

	all := []Override{}
	for _, e := range s.exceptions.Overrides() {
		all = append(all, Override{Exception: s.WithLabel(e), IsUnused: e.Unit != units[e.Limit]})
	}
	return all
}
