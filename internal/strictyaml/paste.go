package strictyaml

import (
	"encoding/json"
	"fmt"
	"regexp"
)

// pasteMistake is what a chat, a wiki or another format leaves in a file. The patterns also match valid texts, so they
// only explain a failure.
type pasteMistake struct {
	pattern     *regexp.Regexp // for one line
	replacement string         // makes the line valid YAML, to test whether the mistake has caused an error
	message     string
}

var (
	listBullet     = regexp.MustCompile(`^( *)[–—−•·] `)
	codeFence      = regexp.MustCompile("^ *```.*")
	quotationMark  = regexp.MustCompile(`^>( |$)`)
	quoteEntity    = regexp.MustCompile(`&(quot|apos|#34|#39);`)
	fullWidthColon = regexp.MustCompile(`([\w"])：`)
	escapedSlash   = regexp.MustCompile(`\\/`)
	surrogate      = regexp.MustCompile(`\\u[dD][89a-fA-F][[:xdigit:]]{2}`)
)

func pasteMistakes() []pasteMistake {
	return []pasteMistake{
		{listBullet, "$1- ", "found a typographic dash or a bullet; begin an element of a list with a hyphen (-)"},
		{codeFence, "", "found a Markdown code fence (```); delete that line"},
		{quotationMark, "", "found the > of a quoted message; delete it from each line"},
		{quoteEntity, "x", `found an HTML entity such as &quot;; write a straight quote (")`},
		{fullWidthColon, "$1: ", "found a full-width colon (U+FF1A); write an ASCII colon and a space"},
		{escapedSlash, "/", `found the escape \/; write / without the backslash`},
		{surrogate, "?", `found a UTF-16 surrogate such as \ud83d; write the character, or an escape like \U0001F600`},
	}
}

func (m pasteMistake) repair(line string) string {
	return m.pattern.ReplaceAllString(line, m.replacement)
}

// pasteCause returns the message of the first [pasteMistake] in a key or a value that has been rejected, or "".
func pasteCause(text string) string {
	for _, mistake := range pasteMistakes() {
		if mistake.pattern.MatchString(text) {
			return mistake.message
		}
	}
	return ""
}

// jsonEscape matches a surrogate pair, or else the first two characters of an escape.
var jsonEscape = regexp.MustCompile(`\\u[dD][89abAB][[:xdigit:]]{2}\\u[dD][c-fC-F][[:xdigit:]]{2}|\\.`)

// translateJSONEscapes rewrites the two escapes of JSON that the YAML library rejects: the surrogate pairs that Python
// writes, and PHP's \/. It changes only valid JSON, in which each backslash belongs to an escape.
func translateJSONEscapes(text []byte) []byte {
	if !json.Valid(text) {
		return text
	}

	return jsonEscape.ReplaceAllFunc(text, func(escape []byte) []byte {
		switch {
		case escape[1] == '/':
			return []byte("/")
		case len(escape) == len(`\n`):
			return escape
		}

		var character string
		_ = json.Unmarshal(fmt.Appendf(nil, `"%s"`, escape), &character) // the pattern admits only valid pairs
		return fmt.Appendf(nil, `\U%08X`, []rune(character)[0])
	})
}
