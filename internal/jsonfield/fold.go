package jsonfield

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
)

// Fold returns one spelling for the values that applications and databases commonly treat as equal. It ignores case,
// spaces at the ends, accents on Latin letters, invisible characters, and compatibility forms such as full-width
// letters. Marks on other letters stay, because there they make another letter, as in the Cyrillic й.
//
// Its results are the keys of stored counts, so they must not change.
func Fold(value string) string { return strings.TrimSpace(foldLetters(value)) }

// foldLetters is like [Fold], but keeps the spaces at the ends.
func foldLetters(text string) string {
	isASCII := !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf })
	if isASCII {
		return strings.ToLower(text)
	}

	// Each of the two steps can give the other more to do, so decompose before and after folding, as in the
	// compatibility caseless match of the Unicode standard (section 3.13).
	decomposed := norm.NFKD.String(cases.Fold().String(norm.NFKD.String(text)))

	var folded strings.Builder
	isAfterLatin := false
	for _, r := range decomposed {
		isMark := unicode.Is(unicode.Mn, r)
		if isInvisible(r) || (isMark && isAfterLatin) {
			continue
		}
		if !isMark {
			isAfterLatin = r < utf8.RuneSelf || unicode.Is(unicode.Latin, r)
		}
		folded.WriteRune(foldCase(r))
	}
	return norm.NFC.String(folded.String())
}

// isInvisible reports whether a character has no shape of its own, such as a zero-width joiner or a soft hyphen.
func isInvisible(r rune) bool {
	return unicode.In(r, unicode.Cf, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point)
}
