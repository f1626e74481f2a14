package quota

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
)

// An export of all callers can have millions of rows, and must not delay requests. So it keeps them in small slices
// without pointers, which the garbage collector skips. And it pauses often, because Go lets a busy goroutine run for
// 10 ms before it looks at the network.
const (
	rowsBetweenPauses = 256
	exportPause       = 200 * time.Microsecond
)

// Row is what a caller has used on a day, on a route, and with a split.
//
// The usage that a period has beyond its rows is a row without any of these. It belongs to the first day of the period.
// An operator's refund has a day but no route, and is negative.
type Row struct {
	Key   string // see [CallerUsage]
	Day   history.Day
	Route string
	Split string
	Used  int // in tokens
}

// Rows is a list of rows, in the order of their fields. The zero value is empty.
type Rows struct {
	callers []callerRows
	size    int

	names   []string // the routes and splits
	indexes map[string]int32

	isExport   bool
	sincePause int // the rows that an export has handled since
}

type callerRows struct {
	key  string
	rows []packedRow
}

// packedRow is a [Row] without its key. route and split are indexes in [Rows.names].
type packedRow struct {
	day, route, split int32
	used              int
}

// Len returns the number of rows.
func (r *Rows) Len() int { return r.size }

// All returns the rows. It is not safe for concurrent use.
func (r *Rows) All() iter.Seq[Row] {
	return func(yield func(Row) bool) {
		for _, caller := range r.callers {
			for _, packed := range caller.rows {
				row := Row{
					Key:   caller.key,
					Day:   history.Day(packed.day),
					Route: r.names[packed.route],
					Split: r.names[packed.split],
					Used:  packed.used,
				}
				if !yield(row) {
					return
				}
				r.pace(1)
			}
		}
	}
}

// pace pauses an export if it has handled enough rows, including these.
func (r *Rows) pace(rows int) {
	r.sincePause += rows
	if r.isExport && r.sincePause >= rowsBetweenPauses {
		r.sincePause = 0
		time.Sleep(exportPause)
	}
}

// addCaller appends the rows of a caller that are not 0. The keys of sums have only a day, a route and a split.
func (r *Rows) addCaller(key string, sums map[Row]int) {
	rows := make([]packedRow, 0, len(sums))
	for row, used := range sums {
		if used != 0 {
			route := r.indexOf(row.Route)
			split := r.indexOf(row.Split)
			rows = append(rows, packedRow{day: int32(row.Day), route: route, split: split, used: used})
		}
	}

	slices.SortFunc(rows, func(a, b packedRow) int {
		return cmp.Or(
			cmp.Compare(a.day, b.day),
			cmp.Compare(r.names[a.route], r.names[b.route]),
			cmp.Compare(r.names[a.split], r.names[b.split]),
		)
	})
	r.callers = append(r.callers, callerRows{key: key, rows: rows})
	r.size += len(rows)
}

// indexOf returns the index of a name, which it adds if it is new.
func (r *Rows) indexOf(name string) int32 {
	index, isKnown := r.indexes[name]
	if !isKnown {
		if r.indexes == nil {
			r.indexes = map[string]int32{}
		}
		index = int32(len(r.names))
		r.indexes[name] = index
		r.names = append(r.names, name)
	}
	return index
}
