// Package printable has the rule for text from others in logs, audit lines and terminals.
//
// Letters, marks, numbers, punctuation, symbols and the ASCII space are printable, as in [unicode.IsPrint]. Other
// characters could start an escape sequence, forge or reverse a line, or make two names look the same.
package printable

import (
	"strings"
	"unicode"
)

// IsUnprintable reports whether a character must be replaced or escaped. That includes U+FFFD, which is what an invalid
// byte is decoded as.
func IsUnprintable(r rune) bool { return !unicode.IsPrint(r) || r == unicode.ReplacementChar }

// Text replaces each unprintable character and each invalid byte by U+FFFD.
func Text(text string) string { return strings.Map(replace, text) }

// Lines is [Text] for output that the program has laid out. It keeps line feeds and tabs.
func Lines(text string) string {
	return strings.Map(func(r rune) rune {
		if r == '\n' || r == '\t' {
			return r
		}
		return replace(r)
	}, text)
}

func replace(r rune) rune {
	if IsUnprintable(r) {
		return unicode.ReplacementChar
	}
	return r
}
