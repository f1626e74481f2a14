package telemetry

import "github.com/go-api-gateway-pro/gateway/internal/printable"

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

	return T(printable.Text(string(text)) + ellipsis)
}

func isPrintableASCII[T string | []byte](text T) bool {
	for i := range len(text) {
		if c := text[i]; c < ' ' || c > '~' {
			return false
		}
	}
	return true
}
