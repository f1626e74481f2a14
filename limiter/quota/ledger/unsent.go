package ledger

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/losses"
)

// unsentTable has what processes with a Redis could not send to it. Its values are JSON:
//
//	PROCESS KEY    an [Unsent] for the count with this key in Redis, including the key prefix
//	PROCESS        a [Stop]
//
// It is not in the index, because its records are deleted one by one.
const unsentTable = "quota/unsent"

// Unsent is the usage of one caller that Redis lacked at some moment. Amounts are tokens, and times are on the Redis
// clock.
type Unsent struct {
	Period    string    `json:"period"`
	ExpiresAt time.Time `json:"expires_at"`
	Tokens    int       `json:"tokens"` // negative for a refund; as if none of FailedCalls had run

	// ReceiptsExpireAt is only set if the count never expires. The record must not be replayed afterwards. ExpiresAt is
	// then far in the future, because a release without lifetimes would give the count that expiry.
	ReceiptsExpireAt time.Time `json:"receipts_expire_at,omitzero"`

	History *UnsentHistory `json:"history,omitempty"` // nil if the count has none

	// These are the totals in the last reply from Redis.
	Taken    int `json:"taken,omitzero"`
	Refunded int `json:"refunded,omitzero"`

	// LastCall is at least the ID of the last call that the process had begun for this count. Its later calls and its
	// later records have higher IDs.
	LastCall int64 `json:"last_call"`
	// FailedCalls are the IDs of the calls that Redis may have run. The first one began at FailedAt, and together they
	// have charged at most InDoubt.
	FailedCalls []int64   `json:"failed_calls,omitempty"`
	FailedAt    time.Time `json:"failed_at,omitzero"`
	InDoubt     int       `json:"in_doubt,omitzero"`

	// Unless SavedFrom is 0, Redis keeps the receipts of the failed calls from this ID on as long as the count.
	// SavedInDoubt is their part of InDoubt.
	SavedFrom    int64 `json:"saved_from,omitzero"`
	SavedInDoubt int   `json:"saved_in_doubt,omitzero"`

	// These are the terms of the last request, which was checked at TermsAt, in Unix microseconds.
	Plan    string `json:"plan,omitempty"`
	Quota   int    `json:"quota,omitzero"`
	Claimed int    `json:"claimed,omitzero"`
	TermsAt int64  `json:"terms_at,omitzero"`
}

// UnsentHistory is the part of an [Unsent] for the history of its count.
type UnsentHistory struct {
	Rows      history.Rows `json:"rows,omitempty"` // the parts of [Unsent.Tokens]
	Day       history.Day  `json:"day"`            // of the record
	ExpiresAt time.Time    `json:"expires_at"`
}

// Stop says that a process has stopped cleanly, so its [Unsent] records have all that it has not sent.
type Stop struct {
	LostPeriods []string `json:"lost_periods,omitempty"` // the exceptions
}

// Process is what an earlier process has left unsent.
type Process struct {
	Unsent map[string]*Unsent // by the key of the count
	Stop   *Stop              // nil after a crash

	IsSpare      bool                // only spare files have the process, so its records cannot be deleted
	Announcement losses.Announcement // its warning in a spare file, if there is one
}

// readUnsent returns the processes in a file by their names.
func readUnsent(file File) (map[string]*Process, error) {
	processes := map[string]*Process{}

	err := file.Each(unsentTable, func(recordKey string, value []byte) error {
		name, key, isUsage := strings.Cut(recordKey, " ")
		if processes[name] == nil {
			processes[name] = &Process{Unsent: map[string]*Unsent{}}
		}
		process := processes[name]

		if !isUsage {
			return json.Unmarshal(value, &process.Stop)
		}
		process.Unsent[key] = &Unsent{}
		return json.Unmarshal(value, process.Unsent[key])
	})
	if err != nil {
		return nil, fmt.Errorf("cannot read the usage that was not sent to Redis: %w", err)
	}
	return processes, nil
}

// TakeUnsent returns what [Open] and [Ledger.AddSpare] have found of earlier processes, by their names. Call it at most
// once.
func (l *Ledger) TakeUnsent() map[string]*Process {
	processes := l.unsent
	l.unsent = nil
	return processes
}

// SaveUnsent writes the usage of a process in one transaction, by the keys of the counts. A nil value deletes a record.
// It is safe for concurrent use.
func (l *Ledger) SaveUnsent(process string, changes map[string]*Unsent) error {
	records := make([]state.Record, 0, len(changes))
	for key, usage := range changes {
		records = append(records, unsentRecord(process+" "+key, usage))
	}
	return l.file.Write(records...)
}

// SaveStop records that a process has stopped cleanly, or deletes that record if stop is nil. It is safe for concurrent
// use.
func (l *Ledger) SaveStop(process string, stop *Stop) error {
	return l.file.Write(unsentRecord(process, stop))
}

func unsentRecord[T Unsent | Stop](key string, value *T) state.Record {
	record := state.Record{Table: unsentTable, Key: key}
	if value != nil {
		record.Value, _ = json.Marshal(value) // cannot fail
	}
	return record
}
