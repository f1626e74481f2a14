package ledger

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

const (
	indexTable = "quota"
	indexKey   = "index"
	redisKey   = "redis" // see [Ledger.NoteRedis]

	// version is that of the index and of the tables that it lists.
	version = 1
)

// index describes the counts in a file.
type index struct {
	Version       int                   `json:"version"`
	ID            string                `json:"id,omitempty"`
	CountingSince time.Time             `json:"counting_since,omitzero"`
	RedisUntil    time.Time             `json:"redis_until,omitzero"`
	Tables        map[string]tableEntry `json:"tables,omitempty"` // by their names in the file
	Open          []string              `json:"open,omitempty"`   // see [Change.Open]
	Losses        []Loss                `json:"losses,omitempty"`
}

type tableEntry struct {
	LimitID   string    `json:"limit"`
	Period    string    `json:"period"`
	ExpiresAt time.Time `json:"expires_at"`
	Rows      int       `json:"rows,omitzero"` // see [RowGroup]
}

// Loss says that the counts of a period may be incomplete.
type Loss struct {
	Period string    `json:"period"`
	Cause  Cause     `json:"cause"`
	At     time.Time `json:"at"` // when it was first noticed

	// LimitID is set if only the table of this quota is incomplete, because it was full.
	LimitID string `json:"limit,omitempty"`
}

// Cause is the reason for a [Loss]. Later releases can add more.
type Cause string

// These are the values of [Cause].
const (
	Crash        Cause = "crash"         // the node has stopped without closing the period
	Dropped      Cause = "dropped"       // counts have left the memory before they were saved
	OtherNodes   Cause = "other_nodes"   // the node was one of several, which each had their own counts
	CustomerFull Cause = "customer_full" // a customer has had more callers than the file keeps
)

// Warning describes the loss for those who export the usage.
func (l Loss) Warning() string {
	at := l.At.UTC().Format(time.RFC3339)

	switch l.Cause {
	case Crash:
		return "the node did not stop cleanly before " + at +
			", and lost the usage that it had not saved, which is at most a second if its disk was working"
	case Dropped:
		if l.LimitID != "" {
			return "the state file has had no room for more callers of " + l.LimitID + " since " + at +
				", so the later ones are missing"
		}
		return "the node lost usage around " + at + ", because its disk did not store it"
	case CustomerFull:
		return "the state file has had no room for more callers of one customer of " + l.LimitID + " since " + at +
			", so that customer's later ones are missing"
	case OtherNodes:
		return "several nodes ran without Redis at " + at + ", and the usage on the other nodes is missing"
	default:
		return fmt.Sprintf("the node may have lost usage around %s (%s)", at, l.Cause)
	}
}

func newIndex() *index { return &index{Version: version, Tables: map[string]tableEntry{}} }

// decodeIndex returns an empty index if nothing is stored.
func decodeIndex(stored []byte) (*index, error) {
	decoded := newIndex()
	if stored == nil {
		return decoded, nil
	}

	err := json.Unmarshal(stored, decoded)
	switch {
	case decoded.Version != version:
		return nil, fmt.Errorf("the counts of quotas must have version %d, got %d; "+
			"run the release that has written them", version, decoded.Version)
	case err != nil:
		return nil, fmt.Errorf("the index of the counts of quotas is damaged: %w", err)
	}
	return decoded, nil
}

func (x *index) encode() []byte {
	encoded, _ := json.Marshal(x) // cannot fail
	return encoded
}

func (x *index) clone() *index {
	clone := *x
	clone.Tables = maps.Clone(x.Tables)
	clone.Losses = slices.Clone(x.Losses)
	return &clone
}

// equals compares an index with a changed clone of it.
func (x *index) equals(other *index) bool {
	return x.ID == other.ID && x.RedisUntil.Equal(other.RedisUntil) && maps.Equal(x.Tables, other.Tables) &&
		slices.Equal(x.Open, other.Open) && slices.Equal(x.Losses, other.Losses)
}

// begin records when the counting has begun, unless that is known.
func (x *index) begin(now time.Time) {
	if x.ID == "" {
		x.ID = rand.Text()[:12]
		x.CountingSince = now.UTC().Truncate(time.Second)
	}
}

// addCount lists the table of a count, or updates its entry.
func (x *index) addCount(tableName string, count Count) {
	entry := x.Tables[tableName]
	entry.LimitID = count.Table.LimitID
	entry.Period = count.Table.Period

	if count.ExpiresAt.After(entry.ExpiresAt) {
		entry.ExpiresAt = count.ExpiresAt.UTC()
	}
	x.Tables[tableName] = entry
}

// addLoss records a loss, unless a known one differs only in its time. So a node that keeps crashing adds nothing.
func (x *index) addLoss(loss Loss, now time.Time) {
	isSame := func(known Loss) bool {
		return known.Period == loss.Period && known.Cause == loss.Cause && known.LimitID == loss.LimitID
	}

	// A lifetime outlasts the record of its first crash, so its warning names the latest.
	if loss.Period == limiter.Lifetime && loss.Cause == Crash {
		x.Losses = slices.DeleteFunc(x.Losses, isSame)
	}
	if !slices.ContainsFunc(x.Losses, isSame) {
		loss.At = now.UTC()
		x.Losses = append(x.Losses, loss)
	}
}
