package meter

import (
	"bytes"
	"slices"
)

const (
	headLen       = 512 // how many bytes of an event, without blanks, can make it an error or bookkeeping
	headBufferLen = 4 * headLen
)

// head is the beginning of an event. It recognizes the events of a language model that have no generated content:
// errors, and bookkeeping such as pings. All other events count as content, so that a response in an unknown format is
// never mistaken for an empty one that costs nothing.
//
// Blanks, which are spaces and control characters, are ignored. They are skipped in comparisons, and removed only when
// the buffer is full, because most comparisons fail after a few bytes.
type head struct {
	text   []byte // at most headBufferLen bytes
	isFull bool   // text has headLen bytes, and no blanks
}

// add appends the next part of the event, as far as it is needed.
func (h *head) add(p []byte) {
	for len(p) > 0 && !h.isFull {
		n := min(len(p), headBufferLen-len(h.text))
		h.text = append(h.text, p[:n]...)
		p = p[n:]

		if len(h.text) == headBufferLen {
			h.text = copyNonBlank(h.text[:headLen], h.text)
			h.isFull = len(h.text) == headLen
		}
	}
}

func (h *head) reset() {
	h.text = h.text[:0]
	h.isFull = false
}

// isDone reports whether the event is the [DONE] that ends a stream of OpenAI's chat completions.
func (h *head) isDone() bool {
	rest, found := cutPrefix(h.text, "[DONE]")
	return found && isBlank(rest)
}

// eventKind says what an event contributes to a response.
type eventKind uint8

const (
	contentEvent eventKind = iota
	emptyEvent
	errorEvent
)

// classify returns the kind of an event that is not blank.
func (h *head) classify() eventKind {
	if rest, found := cutPrefix(h.text, `{"type":"`); found {
		eventType, _, isComplete := bytes.Cut(rest, []byte(`"`))
		if !isComplete {
			return contentEvent
		}

		var buffer [32]byte // longer than the types below
		switch string(copyNonBlank(buffer[:], eventType)) {
		case "error", "response.failed":
			return errorEvent
		case "ping", "message_start", "content_block_start",
			"response.created", "response.in_progress", "response.output_item.added", "response.content_part.added":
			return emptyEvent
		}
	}

	switch {
	case h.beginsWithError():
		return errorEvent
	case hasPrefix(h.text, "[DONE]") || h.hasRoleOnlyDelta():
		return emptyEvent
	}
	return contentEvent
}

// beginsWithError reports whether the first member is an error: an object, or a string that is not empty.
func (h *head) beginsWithError() bool {
	value, found := cutPrefix(h.text, `{"error":`)
	if !found {
		return false
	}

	message, isString := cutPrefix(value, `"`)
	return hasPrefix(value, "{") || (isString && !isBlank(message) && !hasPrefix(message, `"`))
}

// hasRoleOnlyDelta reports whether the event has the delta with which OpenAI's chat completions announce the role.
func (h *head) hasRoleOnlyDelta() bool {
	// The search is for the delta's brace, because that is its rarest byte. The event's own brace cannot be it.
	rest, _ := cutPrefix(h.text, "{")
	for {
		brace := bytes.IndexByte(rest, '{')
		if brace < 0 {
			return false
		}
		before := rest[:brace]
		rest = rest[brace+1:]

		after, found := cutRoleOnly(rest)
		if !found {
			continue
		}

		var buffer [headLen + 1]byte
		if bytes.HasSuffix(copyNonBlank(buffer[:], before), []byte(`"delta":`)) {
			upToDelta := h.text[:len(h.text)-len(after)]
			return len(copyNonBlank(buffer[:], upToDelta)) <= headLen
		}
	}
}

// cutRoleOnly cuts off the members and the closing brace of an object that has the role of the model, and no content.
func cutRoleOnly(text []byte) (rest []byte, found bool) {
	rest, found = cutPrefix(text, `"role":"assistant"`)
	if !found {
		return text, false
	}

	rest, hasContent := cutPrefix(rest, `,"content":""`)
	if !hasContent {
		rest, _ = cutPrefix(rest, `,"content":null`)
	}
	rest, _ = cutPrefix(rest, `,"refusal":null`)
	return cutPrefix(rest, "}")
}

// cutPrefix is like [bytes.CutPrefix], but ignores the blanks in text. The prefix must not be empty.
func cutPrefix(text []byte, prefix string) (rest []byte, found bool) {
	matched := 0
	for i, c := range text {
		if c == prefix[matched] {
			matched++
			if matched == len(prefix) {
				return text[i+1:], true
			}
		} else if c > ' ' {
			break
		}
	}
	return text, false
}

func hasPrefix(text []byte, prefix string) bool {
	_, found := cutPrefix(text, prefix)
	return found
}

func isBlank(text []byte) bool {
	return !slices.ContainsFunc(text, func(c byte) bool { return c > ' ' })
}

// copyNonBlank copies text without its blanks until buffer is full, and returns the copy. It also works in place.
func copyNonBlank(buffer, text []byte) []byte {
	n := 0
	for _, c := range text {
		if n >= len(buffer) {
			break
		}

		buffer[n] = c
		if c > ' ' {
			n++
		}
	}
	return buffer[:n]
}
