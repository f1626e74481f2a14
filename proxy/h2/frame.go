package h2

import (
	"encoding/binary"
	"fmt"
)

// frameType is the kind of a frame (RFC 9113 section 6).
type frameType uint8

const (
	frameData frameType = iota
	frameHeaders
	framePriority
	frameReset
	frameSettings
	framePushPromise
	framePing
	frameGoAway
	frameWindowUpdate
	frameContinuation
)

// Flags of frames.
const (
	flagAck        = 0x1 // for SETTINGS and PING
	flagEndStream  = 0x1 // for DATA and HEADERS
	flagEndHeaders = 0x4
	flagPadded     = 0x8
	flagPriority   = 0x20
)

const (
	frameHeaderSize = 9
	maxFrame        = 16 << 10 // largest payload of a frame, in bytes; every peer accepts this size
	maxStreamID     = 1<<31 - 1
	tableSize       = 4 << 10 // size of HPACK's dynamic table, in bytes
)

// Sizes of frame payloads, in bytes (RFC 9113 section 6).
const (
	prioritySize     = 5 // also the size of the priority fields in HEADERS
	resetSize        = 4
	settingSize      = 6 // one entry of SETTINGS
	pingSize         = 8
	minGoAwaySize    = 8 // without debug data
	windowUpdateSize = 4
)

// frame is a received frame.
type frame struct {
	kind    frameType
	flags   uint8
	stream  uint32
	payload []byte // valid until the next frame is read
}

func (f *frame) has(flag uint8) bool { return f.flags&flag != 0 }

// appendFrameHeader appends the header for a frame with size bytes of payload (RFC 9113 section 4.1).
func appendFrameHeader(to []byte, size int, kind frameType, flags uint8, stream uint32) []byte {
	to = append(to, byte(size>>16), byte(size>>8), byte(size), byte(kind), flags)
	return binary.BigEndian.AppendUint32(to, stream)
}

// parseFrameHeader returns the frame without its payload, and the size of that payload in bytes.
func parseFrameHeader(b []byte) (f frame, size int) {
	size = int(b[0])<<16 | int(b[1])<<8 | int(b[2])
	return frame{kind: frameType(b[3]), flags: b[4], stream: uint31(b[5:])}, size
}

// uint31 reads a stream ID or a window increment, without the reserved bit.
func uint31(b []byte) uint32 { return binary.BigEndian.Uint32(b) & (1<<31 - 1) }

// removePadding removes the padding of DATA and HEADERS.
func (f *frame) removePadding() error {
	if !f.has(flagPadded) {
		return nil
	}

	// The first byte is the length of the padding.
	if len(f.payload) == 0 || int(f.payload[0]) >= len(f.payload) {
		return connError{protocolError, "padding is larger than its frame"}
	}
	f.payload = f.payload[1 : len(f.payload)-int(f.payload[0])]
	return nil
}

// removePriority removes the priority fields of HEADERS.
func (f *frame) removePriority() error {
	switch {
	case !f.has(flagPriority):
	case len(f.payload) < prioritySize:
		return connError{frameSizeError, "HEADERS is too short"}
	case uint31(f.payload) == f.stream:
		return connError{protocolError, "a stream depends on itself"}
	default:
		f.payload = f.payload[prioritySize:]
	}
	return nil
}

// errorCode says why a stream is reset or a connection is closed (RFC 9113 section 7).
type errorCode uint32

const (
	noError          errorCode = 0x0
	protocolError    errorCode = 0x1
	internalError    errorCode = 0x2
	flowControlError errorCode = 0x3
	streamClosed     errorCode = 0x5
	frameSizeError   errorCode = 0x6
	refusedStream    errorCode = 0x7
	canceled         errorCode = 0x8
	compressionError errorCode = 0x9
	enhanceYourCalm  errorCode = 0xb
)

// connError is a connection error (RFC 9113 section 5.4.1). It is sent as GOAWAY.
type connError struct {
	code errorCode
	text string
}

// Error implements [error].
func (e connError) Error() string { return fmt.Sprintf("HTTP/2 error %d: %s", e.code, e.text) }

// streamError is a stream error (RFC 9113 section 5.4.2). It is sent as RST_STREAM.
type streamError struct {
	stream uint32
	code   errorCode
}

// Error implements [error].
func (e streamError) Error() string {
	return fmt.Sprintf("HTTP/2 error %d in stream %d", e.code, e.stream)
}
