package ledger

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"

	"github.com/go-api-gateway-pro/gateway/internal/state"
)

// rowsSuffix follows the name of a table of counts, and names the table with the sizes of its customers' groups.
const rowsSuffix = "/rows"

// Customer is 32 hex digits of the SHA-256 of a customer's name, which can be long. It is empty if there is none.
type Customer string

// CustomerOf returns the customer with a name, which can be empty.
func CustomerOf(name string) Customer {
	if name == "" {
		return ""
	}

	hash := sha256.Sum256([]byte(name))
	return Customer(hex.EncodeToString(hash[:16]))
}

// RowGroup identifies counts whose number is bounded together: those of one customer in a table, or, without a
// customer, those of the whole table.
type RowGroup struct {
	Table    Table
	Customer Customer
}

// LossWhenFull returns the loss that says that the group had no room for a count.
func (g RowGroup) LossWhenFull() Loss {
	loss := Loss{Period: g.Table.Period, Cause: Dropped, LimitID: g.Table.LimitID}
	if g.Customer != "" {
		loss.Cause = CustomerFull
	}
	return loss
}

// Rows returns the size of a group that was last saved in [Change.Rows], or 0.
func (l *Ledger) Rows(group RowGroup) (int, error) {
	name := group.Table.name()
	if group.Customer == "" {
		return l.index.Load().Tables[name].Rows, nil
	}

	value, err := l.file.Get(name+rowsSuffix, string(group.Customer))
	if err != nil || value == nil {
		return 0, err
	}
	return strconv.Atoi(string(value))
}

// setRows notes the sizes of whole tables, which the index must list, and returns the records for the other groups.
func (x *index) setRows(sizes map[RowGroup]int) (records []state.Record) {
	for group, rows := range sizes {
		name := group.Table.name()
		if group.Customer == "" {
			entry := x.Tables[name]
			entry.Rows = rows
			x.Tables[name] = entry
			continue
		}

		value := []byte(strconv.Itoa(rows))
		records = append(records, state.Record{Table: name + rowsSuffix, Key: string(group.Customer), Value: value})
	}
	return records
}
