package limits

import (
	"cmp"
	"fmt"
	"hash/crc32"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
)

// An override is a number that an operator has set for one bucket, see package exceptions. It is looked up for each
// request, so it applies to tokens that are already in use.

// NewOverride returns an override for a bucket, without its expiry and author. Either number or isUnlimited must be set.
// The error is a [check.FieldError].
func (found Lookup) NewOverride(number int, isUnlimited bool) (exceptions.Exception, error) {
	if err := found.owner.checkOverride(number, isUnlimited); err != nil {
		return exceptions.Exception{}, err
	}

	return exceptions.Exception{
		Subject: found.Subject(),
		Terms:   exceptions.Terms{Number: number, IsUnlimited: isUnlimited, Unit: found.owner.unit},
	}, nil
}

func (l *Limit) checkOverride(number int, isUnlimited bool) error {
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
	case isUnlimited:
		return check.If(number != 0, "number", "must not be used together with unlimited, got %d", number)
	case number == 0:
		return check.Errorf("number", "must be unlimited or from %d to %d, got 0; "+
			"to keep a caller out, run gateway blocks add", l.maxCost, l.MaxNumber())
	}

	isInRange := l.maxCost <= number && number <= l.MaxNumber()
	return check.If(!isInRange, "number", "must be unlimited or from %d to %d, got %d", l.maxCost, l.MaxNumber(), number)
}

// Subject returns the subject of the bucket's override.
func (found Lookup) Subject() exceptions.Subject {
	return found.owner.subject(found.Bucket.Key, found.owner.isByIP(found.Bucket))
}

// subject names one of the limit's buckets as an operator does. One override holds for the buckets of all plans.
func (l *Limit) subject(bucketKey string, isByIP bool) exceptions.Subject {
	l = cmp.Or(l.parent, l)
	if isByIP {
		return exceptions.Subject{Limit: l.byIP.ID, Key: bucketKey}
	}
	return exceptions.Subject{Limit: l.Label(), Key: bucketKey}
}

// unitOf returns a checksum of the settings that give a limit's number its meaning, for [exceptions.Terms.Unit]. The
// result is stored, so it must be equal in all releases.
func unitOf(l *Limit) uint32 {
	settings := fmt.Appendln(nil, l.Kind, l.Period, l.Window, l.Config.KeyBy.String(), l.CostFrom)
	return crc32.ChecksumIEEE(settings)
}

// findOverride returns the override that applies to one of a limit's buckets, or nil.
func (s *Set) findOverride(l *Limit, bucketKey string, isByIP bool) *exceptions.Terms {
	override := s.exceptions.Find(l.subject(bucketKey, isByIP))
	if override == nil || override.Unit != l.unit {
		return nil
	}
	return override
}

// withOverride returns a copy of limit, which belongs to l, with the number of an override. It returns nil if the caller
// is exempt from a rate or a concurrency limit. A quota keeps counting an exempt caller, for the bill.
func (s *Set) withOverride(l *Limit, limit *limiter.Limit, override *exceptions.Terms) *limiter.Limit {
	switch {
	case !override.IsUnlimited:
		// A request costs at most the capacity, so a smaller one would make requests cheaper instead of rarer.
		own := limit.WithNumber(override.Number)
		own.Capacity = max(own.Capacity, s.byID[l.ID].maxCost)
		return own
	case limit.Kind != limiter.Quota:
		return nil
	}

	counter := limit.WithNumber(limiter.MaxQuota)
	counter.IsUnlimited = true
	return counter
}

// Override is an element of the response of GET /overrides.
type Override struct {
	exceptions.Exception

	// IsUnused means that a reload has removed the limit, or changed its kind, period, key_by or cost_from.
	IsUnused bool `json:"unused,omitempty"`
}

// Overrides returns all overrides that have not expired.
func (s *Set) Overrides() []Override {
	units := map[string]uint32{}
	for _, l := range s.All {
		units[l.Label()] = l.unit
		units[l.byIP.ID] = l.unit
	}

	all := []Override{}
	for _, e := range s.exceptions.Overrides() {
		all = append(all, Override{Exception: e, IsUnused: e.Unit != units[e.Limit]})
	}
	return all
}
