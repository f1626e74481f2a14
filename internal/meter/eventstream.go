package meter

import (
	"bytes"
	"encoding/binary"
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

	chunk      *Meter // parses the JSON around the base64
	chunkBytes *field // the field of chunk that has the base64
	bits       uint   // the lowest bitCount bits are decoded, but no whole byte yet
	bitCount   int
}

func newEventStream(meter *Meter) *eventStream {
	chunk := New("bytes", JSON)
	return &eventStream{meter: meter, chunk: chunk, chunkBytes: chunk.expression.addPath("bytes")}
}

// read reads the next byte of the stream.
func (s *eventStream) read(c byte) {
	if s.broken {
		s.meter.output.TextBytes++
		return
	}
	s.offset++

	switch {
	case s.offset <= preludeLen:
		s.prefix = append(s.prefix, c)
		if s.offset == preludeLen {
			s.readPrelude()
		}
	case s.offset <= s.headersEnd:
		if len(s.prefix) < preludeLen+maxHeadersLen {
			s.prefix = append(s.prefix, c)
		}
		if s.offset == s.headersEnd {
			s.readHeaders()
		}
	case s.offset <= s.length-checksumLen:
		s.readPayload(c)
	case s.offset == s.length:
		s.endMessage()
	}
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

func (s *eventStream) readPayload(c byte) {
	switch s.payload {
	case plainPayload:
		s.meter.read(c)
	case chunkPayload:
		s.chunk.read(c)
		if s.chunk.state == inString && s.chunk.next == s.chunkBytes {
			s.decodeBase64(c)
		}
	case ignoredPayload:
	}
}

// decodeBase64 reads a character of base64. It skips the opening quote, padding, and the backslash of an escaped slash.
func (s *eventStream) decodeBase64(c byte) {
	digit := strings.IndexByte(base64Alphabet, c)
	if digit < 0 {
		return
	}

	s.bits = s.bits<<6 | uint(digit)
	s.bitCount += 6
	if s.bitCount >= 8 {
		s.bitCount -= 8
		s.meter.read(byte(s.bits >> s.bitCount))
	}
}

func (s *eventStream) endMessage() {
	s.meter.endDocument()
	s.chunk.endDocument()

	s.prefix = s.prefix[:0]
	s.offset = 0
	s.payload = plainPayload
	s.bitCount = 0
}
