package config

import (
	"errors"
	"slices"
	"strconv"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// requestValues returns the request values that the limit reads: its keys, and split_by.
func (l *RateLimit) requestValues() KeyBy {
	if l.SplitBy == "" {
		return l.KeyBy
	}
	return append(slices.Clone(l.KeyBy), l.SplitBy)
}

// describeHistoryDays returns history_days for a message.
func (l *RateLimit) describeHistoryDays() string {
	if l.HistoryDays == 0 {
		return "none"
	}
	return strconv.Itoa(l.HistoryDays)
}

// validateHistory checks history_days and split_by.
func (l *RateLimit) validateHistory() error {
	hasHistory := l.HistoryDays != 0
	return errors.Join(
		check.If(l.HistoryDays < 0 || l.HistoryDays > limiter.MaxHistoryDays, "history_days",
			"must be from 1 to %d, got %d", limiter.MaxHistoryDays, l.HistoryDays),
		check.If(hasHistory && l.Quota == 0, "history_days", "must only be used with quota, got %d; "+
			"to count without a limit, write quota: unlimited", l.HistoryDays),
		check.If(hasHistory && l.Quota != 0 && !l.KeyBy.isOfCustomers(), "key_by",
			"must be user, claim:NAME or a list of these with history_days, because clients could invent any number "+
				"of other keys, got %q; to divide the history by another value, write it in split_by",
			l.KeyBy.String()),
		check.If(!hasHistory && l.SplitBy != "", "split_by", "needs history_days, got %q without it", l.SplitBy),
		l.validateSplitBy(),
	)
}

func (l *RateLimit) validateSplitBy() error {
	name, isValid := reqvalue.ParseKey(l.SplitBy)
	if name.Kind == reqvalue.JSON {
		return check.Section("split_by", jsonfield.CheckPath(name.Field))
	}
	return check.If(l.SplitBy != "" && !isValid, "split_by",
		"must be one of %s, json:PATH, got %q", reqvalue.Allowed, l.SplitBy)
}
