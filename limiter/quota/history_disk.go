package quota

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

// Without Redis, a save adds the pending rows of a counter to the days in the state file, in the transaction that
// writes its count. Package ledger describes the format.

const monthLayout = "2006-01"

var errUnreadableHistory = errors.New("cannot read the history of a quota")

// dayRecordOf returns where the state file has one day of the history of a count.
func dayRecordOf(counts ledger.Table, countKey string, day history.Day) ledger.Count {
	counts.Month = day.Noon(time.UTC).Format(monthLayout)
	return ledger.Count{Table: counts, Key: countKey + " " + strconv.Itoa(int(day))}
}

// expiryOfMonth returns until when the state file keeps one month of the history of a period.
func expiryOfMonth(period *Period, month string, historyDays int) time.Time {
	end := period.End
	if period.IsLifetime() {
		start, _ := time.ParseInLocation(monthLayout, month, end.Location())
		end = start.AddDate(0, 1, 0)
	}
	return end.Add(days(historyDays) + expiryMargin)
}

// readDay adds the rows in a record of the state file to rows.
func readDay(file *ledger.Ledger, record ledger.Count, rows history.Rows) error {
	value, err := file.Get(record.Table, record.Key)
	if err != nil {
		return fmt.Errorf("%w: %w", errUnreadableHistory, err)
	}

	// A day that is missing or damaged has no rows, so its usage has no day. An error would stop every later save.
	var stored history.Rows
	if value != "" && json.Unmarshal([]byte(value), &stored) == nil {
		maps.Copy(rows, stored)
	}
	return nil
}

// takenRows are the changes that a save has taken from the history of a counter.
type takenRows struct {
	rows   history.Rows
	period *Period
	days   int // see [counterHistory]
}

// takeRowsToSaveLocked takes the changes of a counter's history. The caller must pass them to [Set.prepareDays].
func (s *Set) takeRowsToSaveLocked(c *counter) takenRows {
	if !c.history.hasUnreported() {
		return takenRows{}
	}
	return takenRows{rows: c.takeRows(), period: c.period, days: c.history.days}
}

// prepareDays turns the changes of a counter into whole days, and adds these to [disk.unsavedDays] with their count.
// After an error, the counter has the changes again.
func (s *Set) prepareDays(c *counter, count ledger.Count, taken takenRows) error {
	if len(taken.rows) == 0 {
		return nil
	}

	records, err := s.changedDays(count, taken)
	if err == nil {
		s.disk.unsavedDays = append(append(s.disk.unsavedDays, records...), count)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	c.finishRows(taken.rows, err == nil)
	return err
}

// changedDays returns the records of the days of a count, after some changes.
func (s *Set) changedDays(count ledger.Count, taken takenRows) (records []ledger.Count, _ error) {
	byDay := map[history.Day]history.Rows{}
	for _, id := range slices.Sorted(maps.Keys(taken.rows)) {
		day, _, _ := id.Parts()
		if byDay[day] == nil {
			byDay[day] = history.Rows{}
			if err := readDay(s.disk.ledger, dayRecordOf(count.Table, count.Key, day), byDay[day]); err != nil {
				return nil, err
			}
		}
		byDay[day].Add(id, taken.rows[id])
	}

	for day, rows := range byDay {
		value, _ := json.Marshal(rows) // cannot fail

		record := dayRecordOf(count.Table, count.Key, day)
		record.Value = string(value)
		record.ExpiresAt = expiryOfMonth(taken.period, record.Table.Month, taken.days)
		records = append(records, record)
	}
	return records, nil
}

// saveWithDays writes a change together with [disk.unsavedDays].
func (s *Set) saveWithDays(change ledger.Change) error {
	s.disk.writing.Lock()
	defer s.disk.writing.Unlock()

	change.Counts = append(change.Counts, s.disk.unsavedDays...)
	if err := s.disk.ledger.Save(change); err != nil {
		return err
	}

	s.disk.unsavedDays = nil
	return nil
}

// daysOnDisk returns, for each table of counts, the days on which the state file can have a history.
func daysOnDisk(file *ledger.Ledger) map[ledger.Table][]history.Day {
	found := map[ledger.Table][]history.Day{}
	for table := range file.Tables() {
		start, err := time.Parse(monthLayout, table.Month)
		if err != nil {
			continue // it is a table of counts
		}

		first := history.DayOf(start)
		end := history.DayOf(start.AddDate(0, 1, 0))
		if day, err := history.ParseDay(table.Period); err == nil {
			first = day // the period is a single day
			end = day + 1
		}

		table.Month = ""
		for day := first; day < end; day++ {
			found[table] = append(found[table], day)
		}
	}
	return found
}

// readDays returns the rows that the state file has for a count on these days.
func readDays(file *ledger.Ledger, counts ledger.Table, countKey string, days []history.Day) (history.Rows, error) {
	rows := history.Rows{}
	for _, day := range days {
		if err := readDay(file, dayRecordOf(counts, countKey, day), rows); err != nil {
			return nil, err
		}
	}
	return rows, nil
}

// readHistory returns a count and its history, as they were between two saves.
func (d *disk) readHistory(counts ledger.Table, countKey string, days []history.Day) (storedHistory, error) {
	d.writing.RLock()
	defer d.writing.RUnlock()

	value, err := d.ledger.Get(counts, countKey)
	if err != nil || value == "" {
		return storedHistory{}, err
	}
	count, err := parseCount(value)
	if err != nil {
		return storedHistory{}, err
	}

	stored := storedHistory{count: count.used, withoutDay: count.used}
	stored.rows, err = readDays(d.ledger, counts, countKey, days)
	for _, tokens := range stored.rows {
		stored.withoutDay -= tokens
	}
	return stored, err
}
