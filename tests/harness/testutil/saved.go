package testutil

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// SavedForms returns a text with LF line endings as editors and shells save it, by the name of each form.
func SavedForms(text string) map[string]string {
	const byteOrderMark = "\ufeff"
	withCRLF := strings.ReplaceAll(text, "\n", "\r\n")
	inUTF16 := func(order binary.ByteOrder, text string) string {
		return string(Must(binary.Append(nil, order, utf16.Encode([]rune(byteOrderMark+text)))))
	}

	return map[string]string{
		"LF":                 text,
		"CRLF":               withCRLF,
		"CR":                 strings.ReplaceAll(text, "\n", "\r"),
		"UTF-8 with a BOM":   byteOrderMark + withCRLF,
		"UTF-16 LE and CRLF": inUTF16(binary.LittleEndian, withCRLF),
		"UTF-16 BE":          inUTF16(binary.BigEndian, text),
	}
}
