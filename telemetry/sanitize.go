package telemetry

import (
	"strings"
	"unicode"
)

// maxSanitizedBytes limits client-controlled text in a log line.
const maxSanitizedBytes = 2048

// Sanitize makes client-controlled text safe for logs. It replaces non-printable characters, including bidirectional
// controls, and truncates the text after 2048 bytes.
func Sanitize[T string | []byte](text T) T {
	if len(text) <= maxSanitizedBytes && isPrintableASCII(text) {
		return text
	}

	ellipsis := ""
	if len(text) > maxSanitizedBytes {
		text = text[:maxSanitizedBytes]
		ellipsis = "…"
	}

	toPrintable := func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return unicode.ReplacementChar
	}
	return T(strings.Map(toPrintable, string(text)) + ellipsis)
}

func isPrintableASCII[T string | []byte](text T) bool {
	for i := range len(text) {
		if c := text[i]; c < ' ' || c > '~' {
			return false
		}
	}
	return true
}
