package strictyaml

// Word processors, wikis and chats replace quotes and spaces by characters that look the same. YAML takes those for a
// part of the value, so a secret or a name would silently differ from what its author sees.

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

const (
	doubleQuotes = "“”„‟«»＂"
	singleQuotes = "‘’‚‛‹›"

	adviceForQuotes = `write straight quotes (") instead, or around them if they are a part of the value`
)

func isTypographicQuote(r rune) bool { return strings.ContainsRune(doubleQuotes+singleQuotes, r) }

// isInTypographicQuotes reports whether a text begins with a typographic quote that was meant as syntax. In
// “Hello,” she said, the quotation ends before the text does, so the quotes are a part of the text.
func isInTypographicQuotes(text string) bool {
	first, width := utf8.DecodeRuneInString(text)
	if !isTypographicQuote(first) {
		return false
	}

	rest := text[width:]
	last, _ := utf8.DecodeLastRuneInString(rest)
	endsInQuote := isTypographicQuote(last) || last == '"' || last == '\''

	closers := doubleQuotes
	if strings.ContainsRune(singleQuotes, first) {
		closers = singleQuotes
	}
	at := strings.IndexAny(rest, closers)
	if at < 0 {
		// In a list in brackets, a comma has cut off the closing quote. But ’ is also an apostrophe, as in ’tis.
		return endsInQuote || first != '’'
	}

	_, width = utf8.DecodeRuneInString(rest[at:])
	return endsInQuote && strings.IndexAny(rest[at+width:], " ,.") != 0
}

// findOuterQuote returns the typographic quote with which a credential begins or ends, as in Bearer “abc”. A credential
// is not prose, so one quote is enough, and accents and CJK brackets count too.
func findOuterQuote(text string) (rune, bool) {
	first, _ := utf8.DecodeRuneInString(text)
	last, _ := utf8.DecodeLastRuneInString(text)
	for _, r := range []rune{first, last} {
		if isTypographicQuote(r) || strings.ContainsRune("´「」『』", r) {
			return r, true
		}
	}
	return 0, false
}

// isCredential reports whether the value that is being decoded is a password, a key or a token. The values of all
// headers are masked like secrets, but only the name of a header tells whether it has a credential.
func (d *decoder) isCredential(typ reflect.Type) bool {
	isMapEntry := d.key.Name != "" && d.key.Name != d.key.Tag.Get("yaml")
	hasSecretName := secret.IsName(d.key.Name) || strings.HasSuffix(strings.ToLower(d.key.Name), "authorization")
	return isSecret(typ) && (!isMapEntry || hasSecretName)
}

// isInvisible reports whether a character looks like an ASCII space, or like nothing.
func isInvisible(r rune) bool {
	const firstEmojiTag = 0xe0000
	return r >= utf8.RuneSelf && r < firstEmojiTag && (unicode.IsSpace(r) || unicode.Is(unicode.Cf, r))
}

// findInvisible returns the first invisible character in a text. It skips those that are regular spelling between two
// characters outside ASCII: joiners in Persian and in emoji, directional marks, and the ideographic space.
func findInvisible(text string) (rune, bool) {
	previous := rune(0)
	for i, r := range text {
		if isInvisible(r) {
			next, width := utf8.DecodeRuneInString(text[i+utf8.RuneLen(r):])
			isInScript := previous >= utf8.RuneSelf && next >= utf8.RuneSelf && width > 0
			if !isInScript || !strings.ContainsRune("\u200c\u200d\u200e\u200f\u3000", r) {
				return r, true
			}
		}
		previous = r
	}
	return 0, false
}

// findStray is [findInvisible]. In prose, it looks only at the first and the last character.
func findStray(text string, isProse bool) (rune, bool) {
	if !isProse {
		return findInvisible(text)
	}

	if first, _ := utf8.DecodeRuneInString(text); isInvisible(first) {
		return first, true
	}
	last, _ := utf8.DecodeLastRuneInString(text)
	return last, isInvisible(last)
}

func describeInvisible(r rune) string {
	name := "an invisible character"
	switch {
	case r == '\u00a0' || r == '\u2007' || r == '\u202f':
		name = "a no-break space"
	case r == '\u200b':
		name = "a zero-width space"
	case r == '\u00ad':
		name = "a soft hyphen"
	case r == '\ufeff':
		name = "a byte order mark"
	case unicode.IsSpace(r):
		name = "a Unicode space"
	}
	return fmt.Sprintf("%s (%U)", name, r)
}

func adviceForInvisible(r rune) string {
	if unicode.IsSpace(r) {
		return "replace it by an ordinary space"
	}
	return "delete it"
}

// doubleQuoted matches a text in double quotes up to its closing quote, or to the end of the line.
var doubleQuoted = regexp.MustCompile(`"(?:\\.?|[^"\\])*`)

// findEscaped returns the scalars in double quotes whose invisible characters are all written as escapes. Whoever
// writes "\u00a0" means it.
func findEscaped(root *yaml.Node, lines []string) map[*yaml.Node]bool {
	escaped := map[*yaml.Node]bool{}
	source := cursor{lines: lines}

	var visit func(n *yaml.Node)
	visit = func(n *yaml.Node) {
		if n.Style&yaml.DoubleQuotedStyle != 0 && strings.ContainsFunc(n.Value, isInvisible) {
			written := doubleQuoted.FindString(source.advanceTo(n))
			escaped[n] = strings.Contains(written, `\`) && !strings.ContainsFunc(written, isInvisible)
		}
		for _, child := range n.Content {
			visit(child)
		}
	}

	visit(root)
	return escaped
}

// checkCharacters rejects typographic quotes and invisible characters in a key or value as it is written.
func (d *decoder) checkCharacters(n *yaml.Node, isProse bool) error {
	isPlain := n.Style&^yaml.TaggedStyle == 0
	if d.escaped[n] || (isProse && !isPlain) {
		return nil
	}

	got := func() string {
		if d.secrets[n] || d.isDeferred {
			return ""
		}
		return ", got " + strconv.Quote(n.Value)
	}

	if isPlain && isInTypographicQuotes(n.Value) {
		quote, _ := utf8.DecodeRuneInString(n.Value)
		return fmt.Errorf("must not be in typographic quotes (%c)%s; %s", quote, got(), adviceForQuotes)
	}
	if r, found := findStray(n.Value, isProse); found {
		return fmt.Errorf(`must not contain %s%s; %s, or write \u%04x in double quotes if it is meant`,
			describeInvisible(r), got(), adviceForInvisible(r), r)
	}
	return nil
}

// checkCredential rejects a credential without straight quotes that begins or ends with a typographic quote.
func (d *decoder) checkCredential(n *yaml.Node, typ reflect.Type) error {
	quote, found := findOuterQuote(n.Value)
	if !found || n.Style != 0 || !d.isCredential(typ) {
		return nil
	}
	return fmt.Errorf("must not begin or end with a typographic quote (%c); %s", quote, adviceForQuotes)
}

// checkKey reports a key that has a typographic quote or an invisible character, or that is joined to its value. It
// returns false if it has done so.
func (d *decoder) checkKey(e entry, path string) bool {
	key := *e.key
	pair := joinedPair.FindStringSubmatch(key.Value)
	isJoined := pair != nil && key.Style == 0 && e.value.Tag == "!!null" && e.value.Value == ""

	var err error
	invisible, hasInvisible := findInvisible(key.Value)
	switch {
	case hasInvisible && pair != nil && !d.escaped[e.key]:
		err = fmt.Errorf("must not contain %s; %s", describeInvisible(invisible), adviceForInvisible(invisible))
	case isJoined:
		err = errors.New("must be followed by a colon and a space")
	case pair == nil || isInTypographicQuotes(pair[1]):
		err = d.checkCharacters(e.key, false)
	}
	if err == nil {
		return true
	}

	if pair != nil { // the rest is the value, which may be a secret
		key.Value = pair[1]
		d.hide(e.key)
		err = cmp.Or(d.checkCharacters(&key, false), err)
	}
	d.hide(e.value)
	d.fail(&key, join(path, strings.TrimSpace(replaceInvisible(key.Value))), "the key %v", err)
	return false
}

// readerFor returns a function that reads the variables in a scalar for a value of a type, and checks their values.
func (d *decoder) readerFor(n *yaml.Node, typ reflect.Type) readVariable {
	return func(name string) (string, bool, error) {
		value, isSet, err := d.options.Lookup.Read(name)
		switch {
		case err != nil:
			return "", false, err
		case typ.Kind() != reflect.String:
			value = strings.TrimSpace(value) // spaces around a number or boolean cannot be meant
		case d.key.Is("prose"):
			return value, isSet, nil
		}

		origin := d.options.Lookup.origin(name)
		if err := checkVariable(origin, value, d.isDeferred && !isSecret(typ)); err != nil {
			return "", false, err
		}

		if d.isCredential(typ) {
			d.warn(credentialWarning(origin, value))
			return value, isSet, checkCredentialVariable(origin, value)
		}

		// Spaces are often meant in a part of a longer text.
		if isSecret(typ) || isVariable(n.Value) || origin != name {
			d.warn(variableWarning(origin, value))
		}
		return value, isSet, nil
	}
}

// checkVariable rejects a value that a text editor has changed on its way into a variable or its file. origin names the
// variable. The error does not quote the value.
func checkVariable(origin, value string, isProse bool) error {
	if !utf8.ValidString(value) {
		return nil // in a binary key, any bytes can occur
	}

	if isInTypographicQuotes(strings.TrimSpace(value)) {
		return fmt.Errorf("the value of %s must not be in typographic quotes; delete them", origin)
	}
	if r, found := findStray(value, isProse); found {
		return fmt.Errorf("the value of %s must not contain %s; %s",
			origin, describeInvisible(r), adviceForInvisible(r))
	}
	if strings.HasSuffix(value, "\r") {
		return fmt.Errorf("the value of %s must not end in a carriage return (CR); "+
			"save the file that sets it with LF line endings instead of CRLF", origin)
	}
	return nil
}

// checkCredentialVariable is what [checkVariable] lacks for a credential.
func checkCredentialVariable(origin, value string) error {
	if quote, found := findOuterQuote(strings.TrimSpace(value)); found && utf8.ValidString(value) {
		return fmt.Errorf("the value of %s must not begin or end with a typographic quote (%c); delete it",
			origin, quote)
	}
	return nil
}

// variableWarning describes what is probably a mistake in the value of a variable, but may be meant. It returns "" if
// there is nothing.
func variableWarning(origin, value string) string {
	isControl := func(r rune) bool { return unicode.IsControl(r) && !unicode.IsSpace(r) }

	switch {
	case !utf8.ValidString(value) || strings.Contains(value, "\x00"):
		return "the value of " + origin + " is not UTF-8, so its bytes are used as they are. " +
			"Unless it is a binary key, save it as UTF-8."
	case strings.TrimSpace(value) != value:
		return "the value of " + origin + " begins or ends with a space, a tab or a line break, which is a part " +
			"of the value. Delete it unless it is meant."
	case strings.ContainsFunc(value, isControl):
		return "the value of " + origin + " has a control character, such as Ctrl-Z, which is a part of the value. " +
			"Delete it unless it is meant."
	}
	return ""
}

// credentialWarning is [variableWarning] for a credential, in which quotes and further lines are rarely meant.
func credentialWarning(origin, value string) string {
	if warning := variableWarning(origin, value); warning != "" {
		return warning
	}

	isInQuotes := func(quote string) bool {
		return strings.HasPrefix(value, quote) && strings.HasSuffix(value, quote) && strings.Count(value, quote) == 2
	}
	switch {
	case isInQuotes(`"`) || isInQuotes("'"):
		return "the value of " + origin + " is in quotes, which are a part of the value. " +
			"Delete them unless they are meant."
	case strings.ContainsAny(value, "\r\n") && !strings.Contains(value, "-----BEGIN "):
		return "the value of " + origin + " has several lines, which are all a part of the value. " +
			"Keep only the line with the secret, unless they are meant."
	}
	return ""
}

var (
	// groupedNumber matches a whole number with thousands separators, also in Swiss, French and Indian notation.
	groupedNumber = regexp.MustCompile(`^[+-]?[1-9]\d{0,2}([.,'’ \p{Zs}]\d{2,3})*[.,'’ \p{Zs}]\d{3}$`)
	decimalComma  = regexp.MustCompile(`^[+-]?\d+,\d+$`)
	numberList    = regexp.MustCompile(`^\d+( *, *\d+)+$`)
	nonDigits     = regexp.MustCompile(`[^\d-]`)
	digits        = regexp.MustCompile(`^\d+$`)
)

// suggestNotation returns advice for a number in a local notation, or "".
func suggestNotation(kind reflect.Kind, text string) string {
	switch {
	case kind == reflect.Float64 && decimalComma.MatchString(text):
		return "; write a decimal point, as in " + strings.Replace(text, ",", ".", 1)
	case kind != reflect.Bool && groupedNumber.MatchString(text):
		return "; write it without a thousands separator, as in " + nonDigits.ReplaceAllString(text, "")
	}
	return ""
}

// isRestOfNumber reports whether an entry is what follows the comma in {quota: 1,000}. YAML reads that as a quota of 1,
// and a key 000 without a value.
func isRestOfNumber(e, previous entry) bool {
	hasNoValue := e.value.Tag == "!!null" && e.value.Value == ""
	return hasNoValue && e.key.Line == previous.value.Line &&
		digits.MatchString(e.key.Value) && digits.MatchString(previous.value.Value)
}
