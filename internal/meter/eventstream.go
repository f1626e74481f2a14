package meter

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
)

// A message of Amazon's event stream encoding has a prelude, headers, a payload and a checksum. The prelude has the
// length of the message, the length of its headers, and another checksum. See
// https://smithy.io/2.0/aws/amazon-eventstream.html.
const (
	preludeLen    = 12
	checksumLen   = 4
	maxHeadersLen = 512 // how many bytes of the headers are kept; Bedrock sends about 100
)

// These are encoded headers: the length of the name, the name, 7 for a string, the length of the value, and the value.
const (
	exceptionHeader    = "\x0d:message-type\x07\x00\x09exception"
	errorHeader        = "\x0d:message-type\x07\x00\x05error"
	chunkHeader        = "\x0b:event-type\x07\x00\x05chunk"
	messageStartHeader = "\x0b:event-type\x07\x00\x0cmessageStart"
	blockStartHeader   = "\x0b:event-type\x07\x00\x11contentBlockStart"
)

const base64Alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"

// base64Values has the value of each digit in base64Alphabet, and -1 for other bytes.
//
//nolint:gochecknoglobals // a constant table
var base64Values = func() (table [256]int8) {
	for c := range table {
		table[c] = int8(strings.IndexByte(base64Alphabet, byte(c)))
	}
	return table
}()

// payloadKind says how to read the payload of a message.
type payloadKind uint8

const (
	plainPayload   payloadKind = iota // a document, as in ConverseStream
	chunkPayload                      // a document in base64, under the key bytes, as in InvokeModelWithResponseStream
	ignoredPayload                    // an error or an announcement
)

// eventStream passes the documents in Bedrock's binary stream to a meter, without buffering them. It leaves the
// checksums to the client.
type eventStream struct {
	meter *Meter

	prefix     []byte // the prelude and the first headers of the current message
	offset     int64  // how many bytes of the current message have been read
	headersEnd int64  // the offset of the payload
	length     int64  // of the whole message, in bytes
	payload    payloadKind
	broken     bool // a prelude was invalid, so the next message cannot be found

	chunk    *Meter // parses the JSON around the base64
	bits     uint   // the lowest bitCount bits are decoded, but no whole byte yet
	bitCount uint
	decoded  [256]byte // the buffer of decodeBase64
}

func newEventStream(meter *Meter) *eventStream {
	s := &eventStream{meter: meter, chunk: New("bytes", JSON)}
	s.chunk.onString = s.decodeBase64
	return s
}

// read reads the next part of the stream.
func (s *eventStream) read(p []byte) {
	// take removes the bytes of the message up to an offset from p, as far as p has them.
	take := func(end int64) []byte {
		part := p[:min(end-s.offset, int64(len(p)))]
		p = p[len(part):]
		s.offset += int64(len(part))
		return part
	}

	for len(p) > 0 && !s.broken {
		switch {
		case s.offset < preludeLen:
			s.prefix = append(s.prefix, take(preludeLen)...)
			if s.offset == preludeLen {
				s.readPrelude()
			}
		case s.offset < s.headersEnd:
			headers := take(s.headersEnd)
			room := preludeLen + maxHeadersLen - len(s.prefix)
			s.prefix = append(s.prefix, headers[:min(len(headers), room)]...)
			if s.offset == s.headersEnd {
				s.readHeaders()
			}
		case s.offset < s.length-checksumLen:
			s.readPayload(take(s.length - checksumLen))
		default:
			take(s.length)
			if s.offset == s.length {
				s.endMessage()
			}
		}
	}

	s.meter.output.TextBytes += len(p) // only a broken stream leaves any
}

func (s *eventStream) readPrelude() {
	s.length = int64(binary.BigEndian.Uint32(s.prefix))
	s.headersEnd = preludeLen + int64(binary.BigEndian.Uint32(s.prefix[4:]))

	if s.headersEnd+checksumLen > s.length {
		s.broken = true
		s.meter.output.HasContent = true // what cannot be read must not be free
	}
}

func (s *eventStream) readHeaders() {
	has := func(header string) bool { return bytes.Contains(s.prefix[preludeLen:], []byte(header)) }

	switch {
	case has(exceptionHeader) || has(errorHeader):
		s.payload = ignoredPayload
		s.meter.output.HasError = true
	case has(messageStartHeader) || has(blockStartHeader):
		s.payload = ignoredPayload
	case has(chunkHeader):
		s.payload = chunkPayload
	}
}

func (s *eventStream) readPayload(p []byte) {
	switch s.payload {
	case plainPayload:
		s.meter.read(p)
	case chunkPayload:
		s.chunk.read(p)
	case ignoredPayload:
	}
}

// decodeBase64 passes a part of a chunk's document to the meter. Unlike encoding/base64, it skips all that is no digit,
// such as the backslash of an escaped slash, and does not wait for a whole group of four.
func (s *eventStream) decodeBase64(encoded []byte) {
	bits, bitCount := s.bits, s.bitCount

	for part := range slices.Chunk(encoded, len(s.decoded)) {
		decoded := s.decoded[:0]
		for _, c := range part {
			digit := base64Values[c]
			if digit < 0 {
				continue
			}

			bits = bits<<6 | uint(digit)
			bitCount += 6
			if bitCount >= 8 {
				bitCount -= 8
				decoded = append(decoded, byte(bits>>bitCount))
			}
		}
		s.meter.read(decoded)
	}

	s.bits, s.bitCount = bits, bitCount
}

func (s *eventStream) endMessage() {
	s.meter.endDocument()
	s.chunk.endDocument()

	s.prefix = s.prefix[:0]
	s.offset = 0
	s.payload = plainPayload
	s.bitCount = 0
}
