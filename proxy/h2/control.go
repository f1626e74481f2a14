package h2

import (
	"encoding/binary"
	"slices"
)

// Identifiers of settings (RFC 9113 section 6.5.2).
const (
	settingTableSize      = 1
	settingPush           = 2
	settingMaxStreams     = 3
	settingWindow         = 4
	settingMaxFrame       = 5
	settingMaxHeaderBytes = 6
)

// settings are the limits that the peer has announced.
type settings struct {
	maxStreams     int
	maxHeaderBytes uint32 // 0 if the peer has announced no limit
	initialWindow  int64  // the send window of a new stream, in bytes
}

// onControl handles all frames except DATA, HEADERS, CONTINUATION and RST_STREAM. It only validates PRIORITY and
// GOAWAY, and ignores unknown types (RFC 9113 section 5.5).
func (c *conn) onControl(f *frame) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if f.stream != 0 && (f.kind == frameSettings || f.kind == framePing || f.kind == frameGoAway) {
		return connError{protocolError, "SETTINGS, PING and GOAWAY must use stream 0"}
	}

	switch f.kind {
	case frameSettings:
		return c.onSettings(f)
	case frameWindowUpdate:
		return c.onWindowUpdate(f)
	case framePing:
		if len(f.payload) != pingSize {
			return connError{frameSizeError, "PING must have 8 bytes"}
		}
		if !f.has(flagAck) {
			c.beginControl(pingSize, framePing, flagAck, 0)
			c.output = append(c.output, f.payload...)
		}
	case frameGoAway:
		if len(f.payload) < minGoAwaySize {
			return connError{frameSizeError, "GOAWAY is too short"}
		}
	case framePriority:
		switch {
		case f.stream == 0:
			return connError{protocolError, "PRIORITY must not use stream 0"}
		case len(f.payload) != prioritySize:
			return streamError{f.stream, frameSizeError}
		case uint31(f.payload) == f.stream: // the stream depends on itself
			return streamError{f.stream, protocolError}
		}
	case framePushPromise:
		return connError{protocolError, "PUSH_PROMISE is not allowed"}
	}
	return nil
}

// maxSettings limits the entries of a SETTINGS frame, because each entry can change the window of every stream.
// net/http has the same limit.
const maxSettings = 100

// onSettings applies and acknowledges the peer's settings. conn.mu must be held.
func (c *conn) onSettings(f *frame) error {
	if (f.has(flagAck) && len(f.payload) > 0) || len(f.payload)%settingSize != 0 {
		return connError{frameSizeError, "SETTINGS has an invalid length"}
	}
	if len(f.payload)/settingSize > maxSettings {
		return connError{enhanceYourCalm, "SETTINGS has too many entries"}
	}

	for setting := range slices.Chunk(f.payload, settingSize) {
		id := binary.BigEndian.Uint16(setting)
		value := binary.BigEndian.Uint32(setting[2:])
		switch id {
		case settingTableSize:
			c.encoder.SetMaxDynamicTableSizeLimit(min(value, tableSize))
		case settingPush:
			if value > 1 {
				return connError{protocolError, "ENABLE_PUSH must be 0 or 1"}
			}
		case settingMaxStreams:
			c.peer.maxStreams = int(value)
		case settingWindow:
			if value > maxWindow {
				return connError{flowControlError, "INITIAL_WINDOW_SIZE is too large"}
			}
			for _, s := range c.streams {
				s.sendWindow += int64(value) - c.peer.initialWindow
				if s.sendWindow > maxWindow {
					return connError{flowControlError, "a window is too large"}
				}
				wake(s.writable)
			}
			c.peer.initialWindow = int64(value)
		case settingMaxHeaderBytes:
			c.peer.maxHeaderBytes = value
		case settingMaxFrame:
			if value < maxFrame || value >= 1<<24 {
				return connError{protocolError, "MAX_FRAME_SIZE must be from 16384 to 16777215"}
			}
		}
	}

	if !f.has(flagAck) {
		c.beginControl(0, frameSettings, flagAck, 0)
	}
	return nil
}

// onWindowUpdate enlarges the send window of the connection or of a stream, and wakes the streams that can now send
// (RFC 9113 section 6.9). conn.mu must be held.
func (c *conn) onWindowUpdate(f *frame) error {
	if len(f.payload) != windowUpdateSize {
		return connError{frameSizeError, "WINDOW_UPDATE must have 4 bytes"}
	}

	increment := int64(uint31(f.payload))
	s := c.streams[f.stream]
	switch {
	case f.stream == 0 && increment == 0:
		return connError{protocolError, "WINDOW_UPDATE must not be 0"}
	case f.stream == 0:
		c.sendWindow += increment
		if c.sendWindow > maxWindow {
			return connError{flowControlError, "a window is too large"}
		}
		c.wakeWriters()
	case !c.wasOpened(f.stream):
		return connError{protocolError, "WINDOW_UPDATE before HEADERS"}
	case s == nil: // the stream is closed
	case increment == 0:
		return streamError{f.stream, protocolError}
	default:
		s.sendWindow += increment
		if s.sendWindow > maxWindow {
			return streamError{f.stream, flowControlError}
		}
		wake(s.writable)
	}
	return nil
}
