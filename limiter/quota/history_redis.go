package quota

import (
	"context"
	"iter"
	"slices"
	"strconv"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
)

// Redis runs one command at a time. So a listing reads little at once, and the calls for limits run in between.
const (
	historiesPerRead = 16
	fieldsPerRead    = 2048
)

// readTotalsScript returns a count and the sum of its rows at one moment. Their difference is the usage without a day.
const readTotalsScript = `return {redis.call("MGET", KEYS[1])[1] or "", redis.call("HGET", KEYS[2], "total") or "0"}`

// redisHistories reads the history of each count from Redis.
func (s *Set) redisHistories(ctx context.Context, l *limiter.Limit, counts []countRef) iter.Seq2[storedHistory, error] {
	return func(yield func(storedHistory, error) bool) {
		for batch := range slices.Chunk(counts, historiesPerRead) {
			reads := make([]*historyRead, len(batch))
			for i, count := range batch {
				reads[i] = &historyRead{countKey: s.keyOf(l, count), rows: history.Rows{}}
			}

			for running := slices.Clone(reads); len(running) > 0; {
				if err := s.readPages(ctx, running); err != nil {
					yield(storedHistory{}, err)
					return
				}
				running = slices.DeleteFunc(running, func(r *historyRead) bool { return r.cursor == 0 })
			}

			for _, read := range reads {
				if !yield(read.storedHistory, nil) {
					return
				}
			}
		}
	}
}

// historyRead is the progress of reading one history from Redis.
type historyRead struct {
	storedHistory

	countKey string
	cursor   uint64 // of HSCAN; 0 before the first page and after the last
}

// readPages reads the next page of each history, in one round trip.
func (s *Set) readPages(ctx context.Context, reads []*historyRead) error {
	ctx, cancel := s.redis.WithTimeout(ctx, s.redis.SetupTimeout)
	defer cancel()

	pipe := s.redis.Pipeline()
	totals := make([]*redis.Cmd, len(reads))
	pages := make([]*redis.ScanCmd, len(reads))
	for i, read := range reads {
		key := historyKeyOf(read.countKey)
		if read.cursor == 0 {
			totals[i] = pipe.Eval(ctx, readTotalsScript, []string{read.countKey, key})
		}
		pages[i] = pipe.HScan(ctx, key, read.cursor, "", int64(fieldsPerRead/len(reads)))
	}
	if _, err := pipe.Exec(ctx); err != nil {
		return err
	}

	for i, read := range reads {
		if totals[i] != nil {
			if err := read.setTotals(totals[i]); err != nil {
				return err
			}
		}
		if err := read.addPage(pages[i]); err != nil {
			return err
		}
	}
	return nil
}

// setTotals takes the reply to readTotalsScript.
func (r *historyRead) setTotals(reply *redis.Cmd) error {
	values, err := reply.StringSlice()
	if err != nil || len(values) != 2 {
		return errForeignValue
	}

	count, err := parseCount(values[0])
	total, totalErr := strconv.Atoi(values[1])
	if err != nil || totalErr != nil {
		return errForeignValue
	}

	// A node without history_days can have let the count expire before its rows.
	if values[0] != "" {
		r.count = count.used
		r.withoutDay = count.used - total
	}
	return nil
}

// addPage takes the reply to an HSCAN, which can repeat fields of earlier ones.
func (r *historyRead) addPage(reply *redis.ScanCmd) error {
	var pairs []string
	pairs, r.cursor = reply.Val()

	for ; len(pairs) >= 2; pairs = pairs[2:] {
		id := history.RowID(pairs[0])
		if day, _, _ := id.Parts(); day == 0 {
			continue // history.lua has other fields too
		}

		used, err := strconv.Atoi(pairs[1])
		if err != nil {
			return errForeignValue
		}
		r.rows[id] = used
	}
	return nil
}
