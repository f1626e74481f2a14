package limits

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/limiter/quota"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
)

// maxSplitBytes is the longest split that a history stores as it is. It is enough for the ARN of a model.
const maxSplitBytes = 128

// splitOf returns the request's value for split_by in the form in which it is stored and shown, see [Set.showKey]. It
// is "" if there is none.
func (r *Reservations) splitOf(l *Limit) string {
	if l.split == nil {
		return ""
	}

	value := r.keyValue(l.split)
	if r.route.common.mayBeSecret(l.split, value) {
		return secret.Hash(value)
	}

	shown := quoteIfUnprintable(value)
	if shown == history.Other || !utf8.ValidString(shown) {
		shown = strconv.Quote(value)
	}
	if len(shown) > maxSplitBytes {
		return secret.Hash(value)
	}
	return shown
}

// HistoryQuery selects rows of a history, with the parameters as a user has written them. Empty ones have defaults.
type HistoryQuery struct {
	From, To string // dates, see [quota.HistoryQuery]
	Period   string // instead of From and To
	By       string // some of day, route and split, separated by commas; the default is all three
}

// parse returns the query without its quota and caller. The error is a [check.FieldError].
func (q HistoryQuery) parse() (query quota.HistoryQuery, _ error) {
	parseDay := func(field, text string) (history.Day, error) {
		if text == "" {
			return 0, nil
		}
		day, err := history.ParseDay(text)
		return day, check.If(err != nil, field, "must be a date such as 2026-11-30, got %.40q", text)
	}

	var fromErr, toErr, byErr error
	query.From, fromErr = parseDay("from", q.From)
	query.To, toErr = parseDay("to", q.To)

	for word := range strings.SplitSeq(cmp.Or(q.By, "day,route,split"), ",") {
		switch strings.TrimSpace(word) {
		case "day":
			query.ByDay = true
		case "route":
			query.ByRoute = true
		case "split":
			query.BySplit = true
		case "key": // rows are always by key, so this alone sums all the rest
		default:
			byErr = check.Errorf("by", "must be some of key, day, route, split, separated by commas, got %.40q", q.By)
		}
	}

	query.Period = q.Period
	periodErr := check.If(q.Period != "" && q.From+q.To != "", "period",
		"must not be used together with from or to, got %.40q", q.Period)
	return query, errors.Join(fromErr, toErr, byErr, periodErr)
}

// History is the response of GET /limits/NAME/history: what callers have used of a quota on some days.
type History struct {
	Limit         string       `json:"limit"`
	From          string       `json:"from"` // the first day that was asked for and is kept
	To            string       `json:"to"`
	CountingSince time.Time    `json:"counting_since"` // earlier usage may be missing
	Provisional   bool         `json:"provisional"`    // the numbers can still change
	Warning       string       `json:"warning,omitempty"`
	Rows          []HistoryRow `json:"rows"`
}

// HistoryRow is a [quota.Row] that is safe to show. The fields that it lacks are empty.
type HistoryRow struct {
	Key   string `json:"key"`
	Day   string `json:"day"`
	Route string `json:"route"`
	Split string `json:"split"`
	Used  int    `json:"used"`
}

// HistoryListing is what [Enforcer.ListHistory] reads.
type HistoryListing struct {
	HistoryQuery

	Limit   string // the name or ID of the quota
	Key     string // the caller, or "" for all
	MaxRows int
}

// ListHistory lists rows of the history of a quota in s. It returns them apart, because there can be too many for
// [History.Rows]. It fails like [Enforcer.ListUsage], or with [quota.ErrTooManyRows].
func (e *Enforcer) ListHistory(
	ctx context.Context, s *Set, listing HistoryListing,
) (_ History, rows iter.Seq[HistoryRow], _ error) {
	l, err := s.findQuota(listing.Limit)
	if err != nil {
		return History{}, nil, err
	}
	if l.HistoryDays == 0 {
		return History{}, nil, check.Errorf("name",
			"must be a quota with history_days, got %q, which has none", listing.Limit)
	}

	query, err := listing.parse()
	if err != nil {
		return History{}, nil, err
	}
	query.Quota = &l.Limit
	query.MaxRows = listing.MaxRows

	mayBeStandIn := false
	if listing.Key != "" {
		found, err := s.LookUp(listing.Limit, listing.Key)
		if err != nil {
			return History{}, nil, err
		}
		query.Key = found.Bucket.Key
		mayBeStandIn = found.MayBeStandIn
	}

	if e.countsAlone() {
		return History{}, nil, errNotShared
	}
	listed, err := e.quotas.ListHistory(ctx, query)
	if err != nil {
		return History{}, nil, err
	}

	// Without a warning, a key that was copied from a list would look like a caller who has used nothing.
	if mayBeStandIn && listed.Rows.Len() == 0 {
		listed.Warnings = append(listed.Warnings,
			"if a list or the log has hashed or quoted this key, use the value that the caller has sent")
	}

	return History{
		Limit:         l.Label(),
		From:          listed.From.String(),
		To:            listed.To.String(),
		CountingSince: listed.CountingSince,
		Provisional:   listed.IsProvisional,
		Warning:       strings.Join(listed.Warnings, "; "),
	}, showRows(listed.Rows), nil
}

// showRows converts rows. Their keys are users and claims, so they need no masking.
func showRows(rows *quota.Rows) iter.Seq[HistoryRow] {
	return func(yield func(HistoryRow) bool) {
		for row := range rows.All() {
			key := quoteIfUnprintable(row.Key)
			if !yield(HistoryRow{Key: key, Day: row.Day.String(), Route: row.Route, Split: row.Split, Used: row.Used}) {
				return
			}
		}
	}
}
