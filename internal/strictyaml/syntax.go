package strictyaml

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

const tabInIndentation = "found a tab in the indentation; indent with spaces"

var (
	syntaxLine = regexp.MustCompile(`^yaml: (?:line (\d+): )?((?s).*)$`)
	// parserError matches the messages from the YAML library's parser, as opposed to its scanner. Their line number is
	// one too low: it is the line above the faulty section. The scanner's line numbers are right.
	parserError   = regexp.MustCompile(`^did not find expected (<|node content|'-' indicator|key|',' or)`)
	unknownAnchor = regexp.MustCompile(`^unknown anchor '(.*)' referenced`)
	// leadingKey matches a line up to the colon of its first key.
	leadingKey = regexp.MustCompile(`^([\s\p{Z}{\[-]*["']?[\w.-]{1,64}["']?):(?:[\s\p{Z}\p{Cf}"{\[]|$)`)
)

// syntaxProblem converts an error from the YAML library, which has no columns, into a [check.FieldError]. Of the line,
// it quotes only the first key, because anything else may be a secret.
func syntaxProblem(lines []string, err error) error {
	line, message := splitSyntaxError(err)
	line = min(line, len(lines))
	column := 0

	anchor := unknownAnchor.FindStringSubmatch(message)
	switch {
	case strings.HasPrefix(message, "exceeded max depth"):
		message = tooDeep()
	case anchor != nil: // the name may be a password that begins with *
		line = 1 + max(0, slices.IndexFunc(lines, func(text string) bool {
			return strings.Contains(text, "*"+anchor[1])
		}))
		message = "unknown anchor; define it above with &NAME, or put a value that begins with * in quotes"
	case message == "found character that cannot start any token" && startsWithTab(lines[line-1]):
		message = tabInIndentation
	case message == "control characters are not allowed":
		if found, ok := findControl(lines); ok {
			line, column, message = found.line, found.column, found.message
		}
	case strings.HasPrefix(message, "found a tab character"): // the library names the line of the value before it
		line += max(0, slices.IndexFunc(lines[line-1:], startsWithTab))
		message = tabInIndentation
	default:
		if found, ok := findCause(lines, line); ok {
			line, column, message = found.line, found.column, found.message
		} else if parserError.MatchString(message) {
			message += " in the section that begins here"
		}
	}

	text := lines[line-1]
	if column == 0 {
		column = len(text) - len(strings.TrimLeft(text, " ")) + 1
	}

	problem := &check.FieldError{Text: "cannot parse YAML: " + message, Line: line, Column: column}
	if m := leadingKey.FindStringSubmatch(text); m != nil && len(m[1]) <= maxSourceBytes {
		problem.Source = m[1] + ": …"
	}
	return problem
}

func startsWithTab(line string) bool { return strings.HasPrefix(strings.TrimLeft(line, " "), "\t") }

// splitSyntaxError returns the line and the message of an error from the YAML library.
func splitSyntaxError(err error) (line int, message string) {
	m := syntaxLine.FindStringSubmatch(err.Error())
	if m == nil {
		return 1, err.Error()
	}

	line, err = strconv.Atoi(m[1])
	switch {
	case err != nil:
		return 1, m[2]
	case parserError.MatchString(m[2]):
		return line + 1, m[2]
	}
	return line, m[2]
}

// cause is a character that has led to a syntax error.
type cause struct {
	line, column int
	message      string
}

// findControl returns the first character that YAML does not allow, for which the library names no line.
func findControl(lines []string) (cause, bool) {
	isForbidden := func(r rune) bool { return (unicode.IsControl(r) && r != '\t') || r == 0xfffe || r == 0xffff }
	for i, text := range lines {
		if at := strings.IndexFunc(text, isForbidden); at >= 0 {
			r, _ := utf8.DecodeRuneInString(text[at:])
			return cause{
				line:    i + 1,
				column:  utf8.RuneCountInString(text[:at]) + 1,
				message: fmt.Sprintf("found the control character %U; delete it", r),
			}, true
		}
	}
	return cause{}, false
}

// findCause looks for a character that only resembles YAML syntax, near the line of a syntax error. Such characters are
// valid in comments and texts, so it blames one only if the parser gets further without it. It parses the file at most
// twice for each kind of mistake.
func findCause(lines []string, errorLine int) (cause, bool) {
	getsFurther := func(repaired []string) bool {
		_, err := parseDocuments([]byte(strings.Join(repaired, "\n")))
		if err == nil {
			return true
		}
		line, _ := splitSyntaxError(err)
		return line > errorLine
	}

	// blame returns the change nearest to the error, if a repair helps.
	blame := func(repair func(line string) string) (cause, bool) {
		allRepaired := slices.Clone(lines)
		nearest := -1
		distance := func(i int) int { return max(i+1-errorLine, errorLine-i-1) }
		for i, text := range lines {
			if strings.HasPrefix(strings.TrimLeft(text, " "), "#") {
				continue
			}
			allRepaired[i] = repair(text)
			if allRepaired[i] != text && (nearest < 0 || distance(i) < distance(nearest)) {
				nearest = i
			}
		}
		if nearest < 0 {
			return cause{}, false
		}

		oneRepaired := slices.Clone(lines)
		oneRepaired[nearest] = allRepaired[nearest]
		found := describeRepair(nearest+1, lines[nearest], allRepaired[nearest])
		return found, getsFurther(oneRepaired) || getsFurther(allRepaired)
	}

	for _, repair := range []func(string) string{replaceInvisible, replaceLeadingTabs, replaceQuotes} {
		if found, ok := blame(repair); ok {
			return found, true
		}
	}
	for _, mistake := range pasteMistakes() {
		if found, ok := blame(mistake.repair); ok {
			found.message = mistake.message
			return found, true
		}
	}
	return cause{}, false
}

// describeRepair names the first character of a line that a repair has changed.
func describeRepair(line int, text, repaired string) cause {
	at := 0
	for at < min(len(text)-1, len(repaired)) && text[at] == repaired[at] {
		at++
	}
	for !utf8.RuneStart(text[at]) {
		at--
	}

	found := cause{line: line, column: utf8.RuneCountInString(text[:at]) + 1}
	switch r, _ := utf8.DecodeRuneInString(text[at:]); {
	case r == '\t':
		found.message = tabInIndentation
	case isTypographicQuote(r):
		found.message = fmt.Sprintf(`found the typographic quote %c; write straight quotes (")`, r)
	default:
		found.message = "found " + describeInvisible(r) + "; " + adviceForInvisible(r)
	}
	return found
}

func replaceInvisible(line string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case !isInvisible(r):
			return r
		case unicode.IsSpace(r):
			return ' '
		}
		return -1
	}, line)
}

func replaceLeadingTabs(line string) string {
	rest := strings.TrimLeft(line, " \t-")
	return strings.ReplaceAll(strings.TrimSuffix(line, rest), "\t", "  ") + rest
}

func replaceQuotes(line string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case strings.ContainsRune(doubleQuotes, r):
			return '"'
		case strings.ContainsRune(singleQuotes, r):
			return '\''
		}
		return r
	}, line)
}
