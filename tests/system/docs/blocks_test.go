package docs

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A step is one thing that the reader of a guide does: save a file, or run commands.
type step struct {
	line   int    // where the code block starts in the page
	file   string // the name under which text is saved; empty if text is commands
	text   string
	output string // what the commands print; empty if the page does not show it
	retry  bool   // the commands are repeated until they print the output
}

var (
	fencedBlock = regexp.MustCompile("(?ms)^ *```([^\n]*)\n(.*?)^ *```$")
	blockTitle  = regexp.MustCompile(`title="([^"]+)"`)
)

// parseSteps returns the steps of a page. README.md in this directory describes the notation.
func parseSteps(page string) []step {
	var steps []step
	end := 0
	previousInfo := ""
	for _, m := range fencedBlock.FindAllStringSubmatchIndex(page, -1) {
		prose := strings.TrimSpace(page[end:m[0]])
		info := page[m[2]:m[3]]
		text := page[m[4]:m[5]]
		line := 1 + strings.Count(page[:m[0]], "\n")
		switch title := blockTitle.FindStringSubmatch(info); {
		case title != nil:
			steps = append(steps, step{line: line, file: title[1], text: text})
		case info == "sh":
			steps = append(steps, step{line: line, text: text, retry: strings.HasSuffix(prose, "<!-- retry -->")})
		case info == "text" && previousInfo == "sh" && prose == "":
			steps[len(steps)-1].output = text
		}
		end = m[1]
		previousInfo = info
	}
	return steps
}

// outputMatches compares two outputs, ignoring empty lines and the amount of white space. In want, "…" matches any
// text within a line, or any number of lines if it stands alone.
func outputMatches(got, want string) bool {
	var pattern strings.Builder
	for line := range strings.Lines(collapseSpace(want)) {
		if line == "…\n" {
			pattern.WriteString(`(?:.*\n)*`)
		} else {
			pattern.WriteString(strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".*"))
		}
	}
	return regexp.MustCompile("^" + pattern.String() + "$").MatchString(collapseSpace(got))
}

// collapseSpace removes empty lines and indentation, and leaves one space between words.
func collapseSpace(text string) string {
	var out strings.Builder
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) > 0 {
			out.WriteString(strings.Join(words, " ") + "\n")
		}
	}
	return out.String()
}

// A block with a title is a file, and an sh block has commands. A text block is their output only if it follows
// directly.
func TestParseSteps(t *testing.T) {
	t.Parallel()

	// A raw string cannot contain backticks, so ~ stands for a fence.
	page := strings.ReplaceAll(`~yaml title="a.yaml"
a: 1
~
<!-- retry -->
~sh
cat a.yaml
~

~text
a: 1
~
~sh
true
~
This is not its output:
~text
b
~
`, "~", "```")

	want := []step{
		{line: 1, file: "a.yaml", text: "a: 1\n"},
		{line: 5, text: "cat a.yaml\n", output: "a: 1\n", retry: true},
		{line: 12, text: "true\n"},
	}
	if got := parseSteps(page); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// Empty lines and the amount of white space do not matter. On a page, "…" stands for any text within its line, or for
// any number of lines, even none, if it stands alone.
func TestOutputMatches(t *testing.T) {
	t.Parallel()

	tests := []struct {
		name      string
		printed   string // by the commands
		shown     string // on the page
		wantMatch bool
	}{
		{name: "white space", printed: "   3  200\r\n\r\nok", shown: "3 200\nok\n", wantMatch: true},
		{name: "other text", printed: "429\n", shown: "200\n", wantMatch: false},
		{name: "extra line at the end", printed: "200\n429\n", shown: "200\n", wantMatch: false},
		{name: "extra line at the start", printed: "429\n200\n", shown: "200\n", wantMatch: false},
		{name: "no output", printed: "", shown: "200\n", wantMatch: false},
		{name: "dots are literal", printed: "abc\n", shown: "a.c\n", wantMatch: false},
		{name: "wildcard within a line", printed: "id: 17,\n", shown: "id: …,\n", wantMatch: true},
		{name: "wildcard ends with its line", printed: "id: 17\nerror\n", shown: "id: …\n", wantMatch: false},
		{name: "wildcard for lines", printed: "a\nb\nc\nd\n", shown: "a\n…\nd\n…\n", wantMatch: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := outputMatches(test.printed, test.shown); got != test.wantMatch {
				t.Errorf("outputMatches(%q, %q) = %t, want %t", test.printed, test.shown, got, test.wantMatch)
			}
		})
	}
}
