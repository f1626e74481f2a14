package cluster

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

const (
	maxOwners   = 4096     // more than members, because a node that restarts is a new owner
	maxOwnerLen = 255      // bytes
	maxPayload  = 64 << 10 // bytes
)

// ErrTooManyOwners is returned by [Records.Merge] if a message has records of new owners and there are already 4,096 owners.
// Records of known owners are merged anyway.
var ErrTooManyOwners = errors.New("too many owners of records")

var _ State = (*Records)(nil)

// Record is the data that one member shares about itself.
type Record struct {
	Owner     string
	Version   uint64
	Payload   []byte        // must not be modified
	Remaining time.Duration // until the record expires, unless its owner renews it
}

// Records is a [State] with one record for each member. A member writes only its own record, and the highest version wins,
// so there are no conflicts. A record expires unless its owner calls Set again, which it should do three times per TTL.
// Messages contain the remaining lifetime instead of a time, because the clocks of the members may differ. Of two copies of
// the same version, the shorter lifetime wins, so copies never extend the life of a record.
//
// It holds at most 4,096 records of 64 KiB. Its methods are safe for concurrent use.
type Records struct {
	self string
	ttl  time.Duration
	now  func() time.Time

	mu      sync.Mutex // guards the fields below
	version uint64     // of the own record
	byOwner map[string]storedRecord
}

// storedRecord is a record in memory. It is kept for at least another TTL after it has expired, so that an older version
// that arrives late cannot replace it.
type storedRecord struct {
	version uint64
	payload []byte // not modified after it is stored
	expires time.Time
}

// NewRecords returns empty Records. self is the name of this member. The ttl must be positive and the same on all members.
func NewRecords(self string, ttl time.Duration, now func() time.Time) *Records {
	return &Records{self: self, ttl: ttl, now: now, byOwner: make(map[string]storedRecord)}
}

// Set replaces or renews the record of this member, and returns the message to broadcast. It copies the payload. If the
// payload has more than 64 KiB, nothing changes and the message is nil.
func (r *Records) Set(payload []byte) (message []byte) {
	if len(payload) > maxPayload {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.version++
	own := storedRecord{version: r.version, payload: bytes.Clone(payload), expires: r.now().Add(r.ttl)}
	r.byOwner[r.self] = own
	return encodeRecords([]Record{{Owner: r.self, Version: own.version, Payload: own.payload, Remaining: r.ttl}})
}

// All returns the records that have not expired, including the own one, sorted by owner.
func (r *Records) All() []Record {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	out := make([]Record, 0, len(r.byOwner))
	for owner, s := range r.byOwner {
		if left := s.expires.Sub(now); left > 0 {
			out = append(out, Record{Owner: owner, Version: s.version, Payload: s.payload, Remaining: left})
		}
	}
	slices.SortFunc(out, func(a, b Record) int { return cmp.Compare(a.Owner, b.Owner) })
	return out
}

// MarshalBinary returns all records that have not expired.
func (r *Records) MarshalBinary() ([]byte, error) { return encodeRecords(r.All()), nil }

// Merge merges the records of other members. It ignores records with the name of this member. An invalid record costs
// only that record, and a truncated message changes nothing. If there are too many owners, it returns [ErrTooManyOwners].
func (r *Records) Merge(message []byte) error {
	records, invalid := decodeRecords(message)
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	if len(r.byOwner)+len(records) >= maxOwners {
		r.deleteExpiredLocked(now)
	}
	rejected := 0
	for _, record := range records {
		if record.Owner != r.self && record.Remaining > 0 && !r.mergeLocked(record, now) {
			rejected++
		}
	}
	if rejected > 0 {
		return fmt.Errorf("cannot store %d records, limit is %d: %w", rejected, maxOwners, ErrTooManyOwners)
	}
	if invalid != nil {
		return fmt.Errorf("cannot decode records: %w", invalid)
	}
	return nil
}

// mergeLocked returns false if there are too many owners.
func (r *Records) mergeLocked(record Record, now time.Time) bool {
	next := storedRecord{version: record.Version, payload: record.Payload, expires: now.Add(min(record.Remaining, r.ttl))}
	old, known := r.byOwner[record.Owner]
	if !known && len(r.byOwner) >= maxOwners-r.reservedLocked() {
		return false
	}
	if known {
		next = mergeRecords(old, next)
	}
	next.payload = bytes.Clone(next.payload)
	r.byOwner[record.Owner] = next
	return true
}

// reservedLocked returns 1 until the own record exists, so that there is always space for it.
func (r *Records) reservedLocked() int {
	if _, present := r.byOwner[r.self]; present {
		return 0
	}
	return 1
}

// deleteExpiredLocked deletes records that expired at least one TTL ago.
func (r *Records) deleteExpiredLocked(now time.Time) {
	for owner, s := range r.byOwner {
		if now.Sub(s.expires) >= r.ttl {
			delete(r.byOwner, owner)
		}
	}
}

// mergeRecords returns the newer of two records of one owner. It is idempotent, commutative and associative. Two different
// payloads with the same version can only come from an attacker. The larger payload wins, so that all members agree.
func mergeRecords(a, b storedRecord) storedRecord {
	order := cmp.Or(cmp.Compare(a.version, b.version), bytes.Compare(a.payload, b.payload))
	switch {
	case order < 0:
		return b
	case order == 0 && b.expires.Before(a.expires):
		a.expires = b.expires
	}
	return a
}

// encodeRecords returns a message with an element for each record.
func encodeRecords(records []Record) []byte {
	out := []byte{wire.Version}
	for _, record := range records {
		e := wire.AppendBytes(nil, record.Owner)
		e = binary.AppendUvarint(e, record.Version)
		e = binary.AppendUvarint(e, uint64(max(record.Remaining, 0)))
		out = wire.AppendBytes(out, wire.AppendBytes(e, record.Payload))
	}
	return out
}

// decodeRecords returns the valid records, whose payloads share the memory of message, and an error if others are invalid.
func decodeRecords(message []byte) (records []Record, invalid error) {
	r := wire.Open(message)
	for r.More() {
		if len(records) == maxOwners {
			return nil, fmt.Errorf("message has more than %d records", maxOwners)
		}
		e := r.Element()
		record := Record{
			Owner:     string(e.Bytes()),
			Version:   e.Uvarint(),
			Remaining: time.Duration(min(e.Uvarint(), math.MaxInt64)), // must not become negative
			Payload:   e.Bytes(),
		}
		if err := cmp.Or(e.Err(), record.check()); err != nil {
			invalid = err
			continue
		}
		records = append(records, record)
	}
	if r.Err() != nil {
		return nil, r.Err()
	}
	return records, invalid
}

func (r Record) check() error {
	switch {
	case r.Owner == "" || len(r.Owner) > maxOwnerLen:
		return fmt.Errorf("owner must be 1 to %d bytes, got %d", maxOwnerLen, len(r.Owner))
	case len(r.Payload) > maxPayload:
		return fmt.Errorf("payload must be at most %d bytes, got %d", maxPayload, len(r.Payload))
	}
	return nil
}
