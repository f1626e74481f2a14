package grpc

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"
)

// MessageLimit limits each message of a gRPC stream while it is read. The zero value has no limit.
type MessageLimit struct {
	MaxBytes int // the limit for one message

	rest       int              // bytes of the current message that are still to come
	prefix     [PrefixSize]byte // of the next message
	prefixRead int              // bytes of prefix that were read
}

// Accept reads the next part of the stream. It returns false at the beginning of a message that is too large.
func (m *MessageLimit) Accept(part []byte) bool {
	for len(part) > 0 && m.MaxBytes > 0 {
		if m.rest > 0 {
			n := min(m.rest, len(part))
			m.rest -= n
			part = part[n:]
			continue
		}
		n := copy(m.prefix[m.prefixRead:], part)
		m.prefixRead += n
		part = part[n:]
		if m.prefixRead == PrefixSize {
			m.prefixRead, m.rest = 0, int(binary.BigEndian.Uint32(m.prefix[1:]))
		}
		if m.rest > m.MaxBytes {
			return false
		}
	}
	return true
}

// appendBytes appends a protobuf field with a string or a message.
func appendBytes(b []byte, field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, field, protowire.BytesType), value)
}

// appendNumber appends a protobuf field with an unsigned integer.
func appendNumber(b []byte, field protowire.Number, value uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), value)
}
