package quota

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
)

// The history of a count says on which days and routes its tokens were used. Each change of a counter names its row,
// and the rows travel with the usage: in the same call, under the same receipt, and in the same record or transaction
// of the state file. This file is the node's side of that. history.lua is the side of Redis, and history_disk.go is the
// side of the state file.

// maxPendingRows bounds the rows that all counters hold, to about 40 MiB. Beyond it, new splits become [history.Other].
const maxPendingRows = 2 * maxCountersInOutage

// historySuffix replaces countSuffix in the key of a count's history.
const historySuffix = "}:history"

func historyKeyOf(countKey string) string {
	return strings.TrimSuffix(countKey, countSuffix) + historySuffix
}

// counterHistory is the part of a [counter] that says to which rows its changes belong.
type counterHistory struct {
	key     string       // in Redis
	days    int          // see [limiter.Limit.HistoryDays]; stays if a reload turns the history off
	pending []pendingRow // the rows that Redis or the disk has yet to confirm
}

// pendingRow is a row with changes.
type pendingRow struct {
	id         history.RowID
	unreported int // its part of [counter.unreported]
	calls      int // the calls in progress that report it
}

// historyArgs is the part of [scriptArgs] for history.lua.
type historyArgs struct {
	Day      history.Day // today, or the nearest day of the period
	TTL      int         // how long Redis keeps the rows, in seconds
	KeepFrom history.Day `json:",omitzero"` // Redis can delete the rows of earlier days

	Need   history.RowID `json:",omitzero"`  // the row of [scriptArgs.Need]
	Report history.Rows  `json:",omitempty"` // the rows of [scriptArgs.Report], which can also have usage without a row

	key string
}

// hasUnreported reports whether some row has a change, even if all changes add up to 0. The history can be nil.
func (h *counterHistory) hasUnreported() bool {
	return h != nil && slices.ContainsFunc(h.pending, func(row pendingRow) bool { return row.unreported != 0 })
}

// unreported returns the changes by row, or nil if there are none. The history can be nil.
func (h *counterHistory) unreported() history.Rows {
	if !h.hasUnreported() {
		return nil
	}

	rows := make(history.Rows, len(h.pending))
	for _, row := range h.pending {
		if row.unreported != 0 {
			rows[row.id] = row.unreported
		}
	}
	return rows
}

// size returns the number of pending rows. The history can be nil.
func (h *counterHistory) size() int {
	if h == nil {
		return 0
	}
	return len(h.pending)
}

func (h *counterHistory) indexOf(id history.RowID) int {
	return slices.IndexFunc(h.pending, func(row pendingRow) bool { return row.id == id })
}

// hasRoomOn reports whether another row with a split can be pending for a day.
func (h *counterHistory) hasRoomOn(day history.Day) bool {
	if len(h.pending) < history.MaxSplitRows {
		return true
	}

	splitRows := 0
	for _, row := range h.pending {
		if row.id.IsSplitOn(day) {
			splitRows++
		}
	}
	return splitRows < history.MaxSplitRows
}

// useHistory gives the counter a history, for as many days as a limit says.
func (c *counter) useHistory(l *limiter.Limit) {
	if c.history == nil {
		c.history = &counterHistory{key: historyKeyOf(c.key)}
	}
	c.history.days = cmp.Or(l.HistoryDays, c.history.days)
}

// rowOf returns the row of a request that is charged to the counter now, or "" if it has none. The request's refund or
// real cost goes to the same row.
func (c *counter) rowOf(b limiter.Bucket, v view) history.RowID {
	isStored := v.hasRedis || c.set.disk != nil
	if b.Limit.HistoryDays == 0 || !isStored {
		return ""
	}
	c.useHistory(b.Limit)

	// Redis bounds the rows too, but it cannot during an outage.
	day := c.period.dayAt(v.date)
	id := history.NewRowID(day, b.Route, b.Split)
	if c.history.indexOf(id) >= 0 || (c.set.pendingRows < maxPendingRows && c.history.hasRoomOn(day)) {
		return id
	}
	return id.Overflow()
}

// add changes the unreported usage by some tokens, which belong to a row unless that is "".
func (c *counter) add(id history.RowID, tokens int) {
	c.unreported += tokens
	if id != "" && tokens != 0 {
		c.changeRow(pendingRow{id: id, unreported: tokens})
	}
}

// changeRow adds the numbers in change to its row. A row is pending while one of them is not 0.
func (c *counter) changeRow(change pendingRow) {
	if c.history == nil {
		c.useHistory(c.limit)
	}
	h := c.history
	before := len(h.pending)

	i := h.indexOf(change.id)
	if i < 0 {
		i = len(h.pending)
		h.pending = append(h.pending, pendingRow{id: change.id})
	}

	row := &h.pending[i]
	row.unreported += change.unreported
	row.calls += change.calls
	if row.unreported == 0 && row.calls == 0 {
		h.pending = slices.Delete(h.pending, i, i+1)
	}
	if len(h.pending) == 0 {
		h.pending = nil // an outage can have made it long
	}

	if c.isStored {
		c.set.pendingRows += len(h.pending) - before
	}
}

// takeRows returns the unreported changes, which the caller must pass to [counter.finishRows].
func (c *counter) takeRows() history.Rows {
	rows := c.history.unreported()
	for id, tokens := range rows {
		c.changeRow(pendingRow{id: id, unreported: -tokens, calls: 1})
	}
	return rows
}

// finishRows undoes [counter.takeRows]. Unless the changes are stored, they are unreported again.
func (c *counter) finishRows(rows history.Rows, isStored bool) {
	for id, tokens := range rows {
		if isStored {
			tokens = 0
		}
		c.changeRow(pendingRow{id: id, unreported: tokens, calls: -1})
	}
}

// historyArgs returns the script's arguments without the rows. They are zero if the counter has no history.
func (c *counter) historyArgs(date time.Time) historyArgs {
	h := c.history
	if h == nil {
		return historyArgs{}
	}

	args := historyArgs{Day: c.period.dayAt(date), key: h.key}
	untilEnd := max(c.period.End.Sub(date), 0)
	if c.period.IsLifetime() {
		args.KeepFrom = args.Day - history.Day(h.days)
		untilEnd = days(1)
	}
	args.TTL = int((untilEnd + days(h.days) + expiryMargin).Seconds())
	return args
}
