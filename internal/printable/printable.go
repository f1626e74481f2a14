// Package printable has the rule for text from others in logs, audit lines and terminals.
//
// Letters, marks, numbers, punctuation, symbols and the ASCII space are printable, as in [unicode.IsPrint]. Other
// characters could start an escape sequence, forge or reverse a line, or make two names look the same.
package printable

import (
	"strings"
	"unicode"
)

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
	if unicode.IsPrint(r) {
		return r
	}
	return unicode.ReplacementChar
}
