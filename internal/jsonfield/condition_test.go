package jsonfield

import (
	"testing"
	"unicode"

	"golang.org/x/text/collate"
	"golang.org/x/text/language"
)

// The results are the keys of stored counts. If one changes, a customer's quota starts again.
func TestFold(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, value, want string }{
		{"case and outer spaces", " Ann Lee@Example.com ", "ann lee@example.com"},
		{"other spaces", "\u00a0ann\u3000", "ann"},
		{"an accent", "ÁNN", "ann"},
		{"combining accents", "a\u0301\u0323nn", "ann"},
		{"an accent after an invisible character", "a\u200b\u0301nn", "ann"},
		{"full-width letters", "ａｎｎ", "ann"},
		{"a ligature", "ﬁn", "fin"},
		{"a sharp s", "Straße", "strasse"},
		{"the Turkish i", "İı", "ii"},
		{"invisible characters", "\u200b a\u00adn\ufe0fn\u3164", "ann"},
		{"a Cyrillic letter keeps its mark", "Й", "й"},
		{"Japanese keeps its marks", "が", "が"},
		{"a mark at the start", "\u0301\u0301ann", "ann"},
		{"letters with a stroke", "Søł", "sol"},
		{"accents that make no letter", "д\u0301\u20dd", "д"},
		{"Hindi keeps its vowels", "कुल", "कुल"},
		{"Korean stays composed", "한국", "한국"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got := Fold(test.value)

			if got != test.want || Fold(got) != got {
				t.Errorf("%+q: got %+q, and then %+q, want %+q", test.value, got, Fold(got), test.want)
			}
		})
	}
}

// Databases compare text by the Unicode Collation Algorithm. Each character that it ignores would give an attacker any
// number of spellings of an account, each with a bucket of its own.
func TestFoldIgnoresWhatCollationIgnores(t *testing.T) {
	t.Parallel()
	collator := collate.New(language.Und, collate.Loose)

	for r := range rune(0x20000) {
		spelling := "b" + string(r) + "ob"
		isIgnored := !unicode.IsControl(r) && collator.CompareString(spelling, "bob") == 0

		if isIgnored && Fold(spelling) != "bob" {
			t.Errorf("%U: got %+q, want bob", r, Fold(spelling))
		}
	}
}

func TestPatterns(t *testing.T) {
	t.Parallel()
	tests := []struct {
		pattern, value        string
		wantExact, wantFolded bool
	}{
		{pattern: "small", value: "small", wantExact: true, wantFolded: true},
		{pattern: "small", value: " SMALL", wantFolded: true},
		{pattern: "Qwen *", value: "qwen 3", wantFolded: true},
		{pattern: "Qwen *", value: "qwen3"},
		{pattern: "small", value: "smaller"},
		{pattern: "large-*", value: "large-", wantExact: true, wantFolded: true},
		{pattern: "large-*", value: "x-large-1"},
		{pattern: "*-mini", value: "a-mini", wantExact: true, wantFolded: true},
		{pattern: "a*b*c", value: "a-c-b-c", wantExact: true, wantFolded: true},
		{pattern: "a*b*c", value: "a-c-b"},
		{pattern: "ab*ba", value: "aba"},
		{pattern: "a＊", value: "ab"},
		{pattern: "*", value: ""},
		{pattern: "", value: "", wantExact: true, wantFolded: true},
		{pattern: "", value: "a"},
		{pattern: "*", value: " ", wantExact: true, wantFolded: true},
		{pattern: "か*", value: "か\u3099", wantExact: true, wantFolded: true},
	}
	for _, test := range tests {
		matcher := Condition{"model": {"other", test.pattern}}.Compile()
		values := Values{{Path: "model", Text: test.value, Folded: Fold(test.value)}}

		isExact := matcher.FindMismatch(values) == ""
		isFolded := matcher.Matches(values)

		if isExact != test.wantExact || isFolded != test.wantFolded {
			t.Errorf("%q for %+q: got exact %t and folded %t, want %t and %t",
				test.pattern, test.value, isExact, isFolded, test.wantExact, test.wantFolded)
		}
	}
}

func TestConditionNeedsAllItsFields(t *testing.T) {
	t.Parallel()
	matcher := Condition{"method": {"call"}, "tool": {"*"}}.Compile()
	values := Values{{Path: "method", Text: "call", Folded: "call"}}

	if path := matcher.FindMismatch(values); path != "tool" || matcher.Matches(values) {
		t.Errorf("got the mismatch %q and the match %t, want tool and false", path, matcher.Matches(values))
	}
}

func TestCovers(t *testing.T) {
	t.Parallel()
	tests := []struct {
		first, second Condition
		want          bool
	}{
		{nil, Condition{"model": {"a"}}, true},
		{Condition{"model": {"*"}}, nil, false},
		{Condition{"model": {"*"}}, Condition{"model": {""}}, false},
		{Condition{"model": {"a*"}}, Condition{"model": {"AB", "ab*"}}, true},
		{Condition{"model": {"a*"}}, Condition{"model": {"ab", "*a"}}, false},
		{Condition{"model": {"ab"}}, Condition{"model": {"a*"}}, false},
		{Condition{"model": {"a"}}, Condition{"model": {"a"}, "tier": {"b"}}, true},
		{Condition{"model": {"a"}, "tier": {"b"}}, Condition{"model": {"a"}}, false},
	}
	for _, test := range tests {
		if got := test.first.Covers(test.second); got != test.want {
			t.Errorf("%q covers %q: got %t, want %t", test.first, test.second, got, test.want)
		}
	}
}

// Groups of upstreams are told apart by the ID, so two customers' tokens must not look alike to it.
func TestSecretValuesAreHiddenButToldApart(t *testing.T) {
	t.Parallel()
	ann := Condition{"auth.token": {"anns-secret"}, "model": {"b", "a"}}
	bob := Condition{"auth.token": {"bobs-secret"}, "model": {"b", "a"}}

	if got, want := ann.String(), "auth.token is *** and model is a or b"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if ann.ID() == bob.ID() {
		t.Errorf("both have the ID %s, want different ones", ann.ID())
	}
}
