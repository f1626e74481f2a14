package limiter

import (
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// These values select a [Period] besides its name.
const (
	CurrentPeriod  = "current"
	PreviousPeriod = "previous"
)

const (
	// settleTime is how long after its end a period counts as provisional. A request is charged to the period in which
	// it has begun, so its real cost or its refund can arrive later.
	settleTime = time.Hour
	// shortRetention is how long the usage of callers without an identity can be listed after the end of its period.
	shortRetention = 24 * time.Hour
	// daylightSaving is how much longer than usual a period can be.
	daylightSaving = time.Hour
	// expiryMargin is how much longer than its retention Redis keeps a bucket, so that none expires during a listing.
	expiryMargin = daylightSaving + time.Hour
)

// Period is one day, week or month of a quota.
type Period struct {
	Name       string    // such as 2026-12-17, 2026-W51 or 2026-12
	Start, End time.Time // in the time zone of the quota; End is the start of the next period
}

// retention returns how long the usage of a quota can be listed after the end of its period.
//
// Bills are written for users and claims, so their usage is kept for the whole next period. Strangers can invent any
// number of addresses and headers, so these are kept for only a day.
func (l *Limit) retention() time.Duration {
	if IsCustomerScope(l.Scope) || l.Scope == ScopeGlobal {
		return l.longestWindow()
	}
	return shortRetention
}

// periodAt returns the period that contains t.
func (l *Limit) periodAt(t time.Time) Period {
	// Find the start as the end of the period before. Noon is used because daylight saving time can skip midnight.
	year, month, day := t.In(l.location()).Date()
	switch l.Window {
	case Week:
		day -= 7
	case Month:
		day = 0 // the last day of the month before
	default:
		day--
	}
	inPeriodBefore := time.Date(year, month, day, 12, 0, 0, 0, l.location())

	return Period{Name: string(l.appendWindow(nil, t)), Start: l.WindowEnd(inPeriodBefore), End: l.WindowEnd(t)}
}

// findPeriod returns the period with this name, which can also be [CurrentPeriod] or [PreviousPeriod]. If Redis does not
// have that period, it returns a [check.FieldError] that names the available ones.
func (l *Limit) findPeriod(name string, now time.Time) (Period, error) {
	current := l.periodAt(now)
	if name == CurrentPeriod || name == current.Name {
		return current, nil
	}

	previous := l.periodAt(current.Start.Add(-time.Second))
	hasExpired := now.Sub(previous.End) > l.retention()+daylightSaving
	switch {
	case hasExpired:
		return Period{}, check.Errorf("period", "must be %s (current), got %.40q; %s has expired, because a quota by "+
			"address or header is kept for only a day after its end", current.Name, name, previous.Name)
	case name == PreviousPeriod || name == previous.Name:
		return previous, nil
	}

	return Period{}, check.Errorf("period", "must be %s (current) or %s (previous), got %.40q",
		current.Name, previous.Name, name)
}
