package grpc

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"
)

// MessageLimit limits the size of each message in a gRPC stream while the stream is read. The zero value has no limit.
type MessageLimit struct {
	MaxBytes int // the limit for one message, without its prefix

	rest       int              // the bytes of the current message that are still to come
	prefix     [PrefixSize]byte // the prefix of the next message
	prefixRead int              // the bytes of prefix that have arrived
}

// Accept inspects the next part of the stream. It returns false as soon as a prefix announces a message that is too
// large.
func (m *MessageLimit) Accept(part []byte) bool {
	for len(part) > 0 && m.MaxBytes > 0 {
		// Skip the rest of the current message.
		if m.rest > 0 {
			n := min(m.rest, len(part))
			m.rest -= n
			part = part[n:]
			continue
		}

		// Collect the next prefix, which can be spread over several parts.
		n := copy(m.prefix[m.prefixRead:], part)
		m.prefixRead += n
		part = part[n:]
		if m.prefixRead == PrefixSize {
			m.prefixRead = 0
			m.rest = int(binary.BigEndian.Uint32(m.prefix[1:])) // the length follows the compressed flag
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
