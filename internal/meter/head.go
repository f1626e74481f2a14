package meter

import "bytes"

// The functions in this file recognize the events of a language model that have no generated content: errors, and
// bookkeeping such as pings. They see the head of an event, which is its first headLen bytes without white space. All
// other events count as content, so that a response in an unknown format is never mistaken for an empty one that costs
// nothing.

// isErrorEvent reports whether an event begins with an error that is not empty, or with the type of an error.
func isErrorEvent(head []byte) bool {
	if rest, ok := cutPrefix(head, `{"error":`); ok {
		isMessage := len(rest) > 1 && rest[0] == '"' && rest[1] != '"'
		return isMessage || hasPrefix(rest, "{")
	}
	return hasPrefix(head, `{"type":"error"`) || hasPrefix(head, `{"type":"response.failed"`)
}

// isEmptyEvent reports whether an event is bookkeeping.
func isEmptyEvent(head []byte) bool {
	if rest, ok := cutPrefix(head, `{"type":"`); ok {
		end := bytes.IndexByte(rest, '"')
		switch string(rest[:max(end, 0)]) {
		case "ping", "message_start", "content_block_start", // Anthropic
			"response.created", "response.in_progress", "response.output_item.added", "response.content_part.added":
			return true
		}
	}
	return len(head) == 0 || hasPrefix(head, "[DONE]") || hasRoleOnlyDelta(head)
}

// hasRoleOnlyDelta reports whether an event has the delta with which OpenAI's chat completions announce the role.
func hasRoleOnlyDelta(head []byte) bool {
	for {
		// The search begins at the brace, because bytes.Cut is fastest if the first byte is rare.
		before, rest, found := bytes.Cut(head, []byte(`{"role":"assistant"`))
		if !found {
			return false
		}
		head = head[len(before)+1:]

		rest, hasContent := cutPrefix(rest, `,"content":""`)
		if !hasContent {
			rest, _ = cutPrefix(rest, `,"content":null`)
		}
		rest, _ = cutPrefix(rest, `,"refusal":null`)

		if bytes.HasSuffix(before, []byte(`"delta":`)) && hasPrefix(rest, "}") {
			return true
		}
	}
}

func hasPrefix(text []byte, prefix string) bool {
	return len(text) >= len(prefix) && string(text[:len(prefix)]) == prefix
}

func cutPrefix(text []byte, prefix string) (rest []byte, found bool) {
	if !hasPrefix(text, prefix) {
		return text, false
	}
	return text[len(prefix):], true
}
