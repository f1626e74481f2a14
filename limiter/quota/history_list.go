package quota

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"
	"unique"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

// ErrTooManyRows means that a history has more rows than [HistoryQuery.MaxRows].
var ErrTooManyRows = errors.New("the history has too many rows")

// expiredError wraps the [check.FieldError] of a query whose days have all expired.
type expiredError struct{ error }

func (e expiredError) Unwrap() error { return e.error }

// HistoryQuery selects rows of a history.
type HistoryQuery struct {
	Quota *limiter.Limit // must have a history
	Key   string         // the caller, as in [limiter.Bucket]; empty for all callers

	// From and To are the first and the last day. By default, To is today, and From is the first day of its period.
	From, To history.Day
	// Period replaces From and To unless it is empty, see [UsageQuery.Period].
	Period string
	// The rows are summed over what is not set here.
	ByDay, ByRoute, BySplit bool

	MaxRows int
}

// History is what callers have used on some days.
type History struct {
	// From and To are the days of the query, without those that have expired or lie in the future.
	From, To history.Day
	Rows     *Rows // without those that are 0

	Accuracy
}

// storedHistory is what Redis or the state file has for one count.
type storedHistory struct {
	rows       history.Rows
	count      int
	withoutDay int // the count minus the sum of its rows
}

// countRef names a stored count whose history is read.
type countRef struct {
	caller string
	period *Period
}

// ListHistory returns the rows of a history for an operator. The error is a [check.FieldError] if none of the days is
// kept, and wraps [ErrTooManyRows] if the rows do not fit.
func (s *Set) ListHistory(ctx context.Context, query HistoryQuery) (History, error) {
	listing, err := newHistoryListing(query, s.redisTime(s.now()))
	if err != nil {
		return History{}, err
	}

	isOfQuota := func(limitID string) bool { return limitID == query.Quota.ID }
	read := func() error { return s.readHistories(ctx, listing) }
	accuracy, err := s.readStored(ctx, listing.periods, isOfQuota, read)
	if err != nil {
		return History{}, err
	}

	accuracy.warnOfMaximum(listing.largest)
	return History{From: listing.From, To: listing.To, Rows: listing.rows, Accuracy: accuracy}, nil
}

// readHistories adds the histories that a listing asks for, one caller after the other.
func (s *Set) readHistories(ctx context.Context, listing *historyListing) error {
	counts, err := s.findCounts(ctx, listing)
	if err != nil {
		return err
	}

	read := s.redisHistories
	if s.disk != nil {
		read = s.diskHistories
	}

	next := 0
	for stored, err := range read(ctx, listing.Quota, counts) {
		if err != nil {
			return err
		}

		count := counts[next]
		next++
		listing.add(count.period, stored)
		listing.rows.pace(len(stored.rows))

		isLastOfCaller := next == len(counts) || counts[next].caller != count.caller
		if isLastOfCaller {
			listing.rows.addCaller(count.caller, listing.sums)
			clear(listing.sums)
		}
		if listing.rows.Len() > listing.MaxRows {
			return ErrTooManyRows
		}
	}
	return nil
}

// findCounts returns the counts that a listing can have, ordered by caller. For all callers, it scans the keys.
func (s *Set) findCounts(ctx context.Context, listing *historyListing) (counts []countRef, err error) {
	periods := map[string]*Period{}
	for i := range listing.periods {
		periods[listing.periods[i].Name] = &listing.periods[i]
	}

	if listing.Key != "" {
		name, _ := parseCountKey("", string(limiter.AppendKey(nil, "", "", listing.Key))+":") // hashes a long key
		for _, period := range periods {
			counts = append(counts, countRef{caller: name.caller, period: period})
		}
		return counts, nil
	}

	found := map[countRef]bool{} // a map, because SCAN can return a key twice
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	scan := redisclient.KeyScan{Suffix: countSuffix, Select: func(key string) (toRead []string) {
		name, isCount := parseCountKey(s.prefix, key)
		if isCount && name.limitID == listing.Quota.ID && periods[name.period] != nil {
			found[countRef{caller: unique.Make(name.caller).Value(), period: periods[name.period]}] = true
		}
		if len(found) > listing.MaxRows {
			stop(ErrTooManyRows)
		}
		return nil
	}}

	if s.disk != nil {
		isScanned := func(t ledger.Table) bool { return t.LimitID == listing.Quota.ID && periods[t.Period] != nil }
		err = s.scanDisk(ctx, scan, isScanned)
	} else {
		err = s.redis.ScanKeys(ctx, scan)
	}
	if err = cmp.Or(context.Cause(ctx), err); err != nil {
		return nil, err
	}

	byCaller := func(a, b countRef) int { return strings.Compare(a.caller, b.caller) }
	return slices.SortedFunc(maps.Keys(found), byCaller), nil
}

// keyOf returns the key of a count, as [Set.keyLocked] does.
func (s *Set) keyOf(quota *limiter.Limit, count countRef) string {
	// The caller is hashed already, if it must be.
	return string(limiter.AppendKey(nil, s.prefix, quota.ID, "")) + count.caller + ":" + count.period.Name + countSuffix
}

// diskHistories reads the history of each count from the state file.
func (s *Set) diskHistories(ctx context.Context, l *limiter.Limit, counts []countRef) iter.Seq2[storedHistory, error] {
	return func(yield func(storedHistory, error) bool) {
		days := daysOnDisk(s.disk.ledger)

		for _, count := range counts {
			table := ledger.Table{LimitID: l.ID, Period: count.period.Name}

			var stored storedHistory
			err := s.disk.read(ctx, func() (err error) {
				stored, err = s.disk.readHistory(table, s.keyOf(l, count), days[table])
				return err
			})
			if err != nil {
				yield(storedHistory{}, err) // the read may still be running
				return
			}
			if !yield(stored, nil) {
				return
			}
		}
	}
}

// historyListing sums stored histories into the rows of a query.
type historyListing struct {
	HistoryQuery // From and To are set

	periods []Period    // those that overlap the days
	oldest  history.Day // the first day that is kept

	storedRows int         // how many were read so far
	largest    int         // of the counts so far
	sums       map[Row]int // of the current caller; the keys have only a day, a route and a split
	rows       *Rows       // of the earlier callers
}

// newHistoryListing finds the days and the periods of a query.
func newHistoryListing(query HistoryQuery, now time.Time) (*historyListing, error) {
	l := query.Quota
	if query.Period != "" {
		period, err := findPeriod(l, query.Period, now)
		if err != nil {
			return nil, err
		}
		query.From = period.firstDay()
		query.To = period.lastDay()
	}

	kept := periodsWithHistory(l, now)
	today := kept[0].dayAt(now)
	oldest := kept[len(kept)-1].firstDay()
	if l.Window == limiter.Lifetime {
		oldest = today - history.Day(l.HistoryDays)
	}

	to := min(cmp.Or(query.To, today), today)
	from := query.From
	if from == 0 {
		from = new(PeriodAt(l, to.Noon(location(l)))).firstDay()
	}

	switch {
	case query.To != 0 && query.From > query.To:
		return nil, check.Errorf("from", "must not be after to, which is %s, got %s", query.To, query.From)
	case from > today:
		return nil, check.Errorf("from", "must be at most %s, which is today in %s, got %s", today, location(l), from)
	case to < oldest && query.Period != "":
		return nil, check.Errorf("period", "must end on %s or later, because earlier days have expired, got %.40q",
			oldest, query.Period)
	case to < oldest:
		return nil, expiredError{check.Errorf("to",
			"must be at least %s, because earlier days have expired, got %s", oldest, to)}
	}

	query.From = max(from, oldest)
	query.To = to
	isOutside := func(p Period) bool { return p.lastDay() < query.From || p.firstDay() > query.To }
	return &historyListing{
		HistoryQuery: query,
		periods:      slices.DeleteFunc(kept, isOutside),
		oldest:       oldest,
		sums:         map[Row]int{},
		rows:         &Rows{isExport: query.Key == ""},
	}, nil
}

// add adds the history of one count of the current caller.
func (l *historyListing) add(period *Period, stored storedHistory) {
	l.largest = max(l.largest, stored.count)
	l.storedRows += len(stored.rows)
	withoutDay := stored.withoutDay

	for id, used := range stored.rows {
		day, route, split := id.Parts()
		day = period.nearestDay(day) // it can be outside, if a reload has changed the time zone

		switch {
		case day < l.oldest: // of a lifetime, and not deleted yet
			withoutDay += used
		case l.From <= day && day <= l.To:
			l.sums[l.group(day, route, split)] += used
		}
	}

	if l.From <= max(period.firstDay(), l.oldest) {
		l.sums[Row{}] += withoutDay
	}
}

// group returns the row into which the query sums a stored one.
func (l *historyListing) group(day history.Day, route, split string) (row Row) {
	if l.ByDay {
		row.Day = day
	}
	if l.ByRoute {
		row.Route = route
	}
	if l.BySplit {
		row.Split = split
	}
	return row
}
