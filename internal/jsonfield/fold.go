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
// letters. Other letters keep a mark that makes them another letter, as in the Cyrillic й.
//
// Its results are the keys of stored counts, so they must not change.
func Fold(value string) string { return strings.TrimSpace(foldLetters(value)) }

// foldLetters is like [Fold], but keeps the spaces at the ends.
func foldLetters(text string) string {
	isASCII := !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf })
	if isASCII {
		return strings.ToLower(text)
	}

	visible := strings.Map(dropInvisible, text)

	// Each of the two steps can give the other more to do, so decompose before and after folding, as in the
	// compatibility caseless match of the Unicode standard (section 3.13).
	decomposed := norm.NFKD.String(cases.Fold().String(norm.NFKD.String(visible)))

	var folded strings.Builder
	isAfterLatin := true // a mark at the start belongs to no letter either
	for _, r := range decomposed {
		isMark := unicode.IsMark(r)
		if isMark && isAfterLatin {
			continue
		}
		if !isMark {
			isAfterLatin = r < utf8.RuneSelf || unicode.Is(unicode.Latin, r)
		}
		folded.WriteRune(foldCase(r))
	}

	// The accents that have not become part of a letter can be repeated without end.
	composed := norm.NFC.String(folded.String())
	return undecomposed.Replace(strings.Map(dropAccent, composed))
}

// undecomposed replaces the Latin letters that Unicode does not decompose, but that databases compare as it says.
//
//nolint:gochecknoglobals // a constant table
var undecomposed = strings.NewReplacer("ø", "o", "ł", "l", "đ", "d", "ð", "d", "ħ", "h", "æ", "ae", "œ", "oe")

// dropAccent is a mapping for [strings.Map] that removes the marks which belong to no particular script.
func dropAccent(r rune) rune {
	if unicode.In(r, unicode.Inherited, unicode.Me) {
		return -1
	}
	return r
}

// dropInvisible is a mapping for [strings.Map] that removes the characters without a shape of their own, such as a
// zero-width joiner or a soft hyphen, and those in ignoredByCollation.
func dropInvisible(r rune) rune {
	isIgnorable := unicode.In(r, unicode.Cf, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point)
	if isIgnorable || strings.ContainsRune(ignoredByCollation, r) {
		return -1
	}
	return r
}

// ignoredByCollation has the further characters that databases skip when they compare text: those that only stretch a
// word, such as the Arabic tatweel, and accents that stand alone. See TestFoldIgnoresWhatCollationIgnores.
const ignoredByCollation = "\u0345\u0640\u07fa\u0824\u0828\u180a\u1cd3\u1cf2\u1cf3\ufc5e\ufc5f\ufc60\ufc61" +
	"\ufc62\ufc63\ufcf2\ufcf3\ufcf4\ufe70\ufe71\ufe72\ufe73\ufe74\ufe76\ufe77\ufe78\ufe79\ufe7a\ufe7b\ufe7c" +
	"\ufe7d\ufe7e\ufe7f"
