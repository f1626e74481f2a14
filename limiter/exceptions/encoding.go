package exceptions

import (
	"encoding/binary"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

// encodeSubject returns a key of the replicated map. Each field is separate, so a user called 192.0.2.1 is no address.
//
// Only the block of a claim has the last two fields. So other keys are equal in all releases, and a release that does
// not know claims passes such a block on without applying it.
func encodeSubject(s Subject) string {
	network, _ := s.Network.MarshalText() // never fails, and is empty if there is no network

	out := wire.AppendBytes([]byte{wire.Version}, network)
	out = wire.AppendBytes(out, s.User)
	out = wire.AppendBytes(out, s.Limit)
	out = wire.AppendBytes(out, s.Key)
	if s.Claim != "" {
		out = wire.AppendBytes(out, s.Claim)
		out = wire.AppendBytes(out, s.Value)
	}
	return string(out)
}

// decodeSubject reads what [encodeSubject] has written. It rejects a key with further fields: a later release would
// add them to narrow the subject, so without them, the exception would apply too widely.
func decodeSubject(key string) (s Subject, ok bool) {
	r := wire.Open([]byte(key))
	err := s.Network.UnmarshalText(r.Bytes())
	s.User = string(r.Bytes())
	s.Limit = string(r.Bytes())
	s.Key = string(r.Bytes())

	// After any other subject, further fields are unknown ones.
	if s == (Subject{}) {
		s.Claim = string(r.Bytes())
		s.Value = string(r.Bytes())
	}

	return s, err == nil && r.Err() == nil && !r.More()
}

// zeroMark is the optional field after the author that turns the stored number into 0.
const zeroMark = 1

// noEnd is the stored expiry of an exception that has none: the last second of the year 9999. A release that knows only
// exceptions with an end reads it as a date, and so keeps the exception too.
const noEnd = 253_402_300_799

// encodeTerms returns a value of the replicated map.
//
// The number 0 is stored as 1, with [zeroMark]. A stored 0 means that there is no number, and a release that does not
// know the mark would divide by it. Such a release now enforces the smallest number that it can.
func encodeTerms(t Terms) []byte {
	var unlimited uint64
	if t.IsUnlimited {
		unlimited = 1
	}

	var number uint64
	if t.Number != nil {
		number = uint64(max(*t.Number, 1))
	}

	until := uint64(noEnd)
	if !t.Until.IsZero() {
		until = uint64(t.Until.Unix())
	}

	out := binary.AppendUvarint([]byte{wire.Version}, number)
	out = binary.AppendUvarint(out, unlimited)
	out = binary.AppendUvarint(out, uint64(t.Unit))
	out = binary.AppendUvarint(out, until)
	out = wire.AppendBytes(out, t.By)
	if t.Number != nil && *t.Number == 0 {
		out = binary.AppendUvarint(out, zeroMark)
	}
	return out
}

// decodeTerms reads what [encodeTerms] has written, and ignores further fields. It returns nil for a tombstone.
func decodeTerms(value []byte) *Terms {
	r := wire.Open(value)

	t := &Terms{}
	if number := r.Uvarint(); number > 0 {
		t.Number = new(int(number))
	}
	t.IsUnlimited = r.Uvarint() == 1
	t.Unit = uint32(r.Uvarint())
	if until := r.Uvarint(); until != noEnd {
		t.Until = time.Unix(int64(until), 0).UTC()
	}
	t.By = string(r.Bytes())

	if r.Err() != nil {
		return nil
	}

	if t.Number != nil && r.More() && r.Uvarint() == zeroMark {
		*t.Number = 0
	}
	return t
}
