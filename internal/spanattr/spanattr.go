// Package spanattr makes the values of a request safe to keep in a span, which can wait for a collector long after the
// request has ended.
package spanattr

import "strings"

// MaxLen is the length of the longest value, in bytes. A path or a User-Agent can be as long as the header limit.
const MaxLen = 2048

// Clean returns a copy of value that is valid UTF-8, and has at most MaxLen bytes.
//
// Protobuf rejects invalid UTF-8, so one such value would fail the export of a whole batch. The SDK shortens long
// values too, but its result keeps the whole original in memory.
func Clean(value string) string {
	value = strings.ToValidUTF8(value, "\uFFFD")
	if len(value) > MaxLen {
		value = strings.ToValidUTF8(value[:MaxLen], "") // drops a character that was cut in two
	}
	return strings.Clone(value)
}
