package cache

import (
	"bytes"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/dunglas/httpsfv"
	"github.com/valyala/fasthttp"
)

// maxNumber is the value at which parsed numbers are capped. RFC 9111 section 1.2.2 recommends it for seconds, and it
// also suits byte ranges, because no body in memory is larger.
const maxNumber = 1 << 31

// directives are the Cache-Control directives that matter to a shared cache.
type directives struct {
	noStore         bool
	noCache         bool
	private         bool
	public          bool
	mustRevalidate  bool
	proxyRevalidate bool
	mustUnderstand  bool
	onlyIfCached    bool

	// Durations are in seconds, or -1 if the directive is absent.
	maxAge               int64
	sharedMaxAge         int64 // s-maxage
	staleWhileRevalidate int64
	staleIfError         int64

	isTargeted bool // the directives come from CDN-Cache-Control
}

// noDirectives returns directives in which every directive is absent.
func noDirectives() directives {
	return directives{maxAge: -1, sharedMaxAge: -1, staleWhileRevalidate: -1, staleIfError: -1}
}

// allowsCredentials reports whether requests with credentials can share the response, which takes public or s-maxage.
// RFC 9111 section 3.5 also accepts must-revalidate. This cache does not, because developers often put must-revalidate
// on private responses without meaning to share them.
func (d *directives) allowsCredentials() bool { return d.public || d.sharedMaxAge >= 0 }

// parseDirectives parses all lines of Cache-Control. If a duration is repeated, the shorter one wins. An invalid
// duration is 0.
func parseDirectives(lines [][]byte) directives {
	d := noDirectives()
	for _, line := range lines {
		for len(line) > 0 {
			var name, value []byte
			name, value, line = nextDirective(line)
			d.set(strings.ToLower(string(name)), string(value))
		}
	}
	return d
}

// set records one directive. name must be in lower case. Unknown names are ignored.
func (d *directives) set(name, value string) {
	shorten := func(current *int64) {
		if n, _ := parseNumber(value); *current < 0 || n < *current {
			*current = n
		}
	}

	switch name {
	case "no-store":
		d.noStore = true
	case "no-cache": // a list of field names is ignored, as RFC 9111 section 5.2.2.4 allows
		d.noCache = true
	case "private":
		d.private = true
	case "public":
		d.public = true
	case "must-revalidate":
		d.mustRevalidate = true
	case "proxy-revalidate":
		d.proxyRevalidate = true
	case "must-understand":
		d.mustUnderstand = true
	case "only-if-cached":
		d.onlyIfCached = true
	case "max-age":
		shorten(&d.maxAge)
	case "s-maxage":
		shorten(&d.sharedMaxAge)
	case "stale-while-revalidate":
		shorten(&d.staleWhileRevalidate)
	case "stale-if-error":
		shorten(&d.staleIfError)
	}
}

// parseNumber parses a decimal number, and caps it at maxNumber. It returns 0 and false unless text is all digits.
func parseNumber(text string) (n int64, ok bool) {
	if text == "" || strings.Trim(text, "0123456789") != "" {
		return 0, false
	}

	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n > maxNumber {
		return maxNumber, true
	}
	return n, true
}

// nextDirective splits off the first directive. A comma in a quoted string is not a separator. There must be no space
// around "=".
func nextDirective(line []byte) (name, value, rest []byte) {
	// Find the first comma outside quotes.
	end := 0
	for isQuoted := false; end < len(line) && (isQuoted || line[end] != ','); end++ {
		if isQuoted && line[end] == '\\' {
			end++ // skip the escaped character
		} else if line[end] == '"' {
			isQuoted = !isQuoted
		}
	}
	directive := line[:min(end, len(line))]
	rest = line[min(end+1, len(line)):]

	name, value, hasValue := bytes.Cut(directive, []byte("="))
	name = bytes.TrimLeft(name, " \t")
	value = bytes.TrimRight(value, " \t")
	if !hasValue {
		name = bytes.TrimRight(name, " \t")
	}

	if len(value) >= 2 && value[0] == '"' && value[len(value)-1] == '"' {
		value = value[1 : len(value)-1]
	}
	return name, value, rest
}

// parseTargetedDirectives parses CDN-Cache-Control, which replaces Cache-Control and Expires (RFC 9213). It returns
// false if the header is absent or invalid.
func parseTargetedDirectives(lines [][]byte) (directives, bool) {
	d := noDirectives()
	texts := make([]string, len(lines))
	for i, line := range lines {
		texts[i] = string(line)
	}

	dictionary, err := httpsfv.UnmarshalDictionary(texts)
	if err != nil || len(dictionary.Names()) == 0 {
		return d, false
	}

	for _, name := range dictionary.Names() {
		member, _ := dictionary.Get(name)
		item, isItem := member.(httpsfv.Item)
		if !isItem {
			return d, false
		}

		switch value := item.Value.(type) {
		case bool:
			if value {
				d.set(name, "")
			}
		case int64:
			d.set(name, strconv.FormatInt(value, 10))
		default:
			switch name {
			case "max-age", "s-maxage", "stale-while-revalidate", "stale-if-error": // must be integers
				return d, false
			case "private", "no-cache": // a value lists field names, which are ignored
				d.set(name, "")
			}
		}
	}
	return d, true
}

// parseDate parses the three date formats of RFC 9110 section 5.6.7, ignoring case. It is stricter than time.Parse.
func parseDate(value []byte) (time.Time, bool) {
	text := string(value)
	if zone := len(text) - len("GMT"); zone > 0 && strings.EqualFold(text[zone:], "GMT") {
		text = text[:zone] + "GMT"
		if len(text) == len(http.TimeFormat) {
			t, err := time.Parse(http.TimeFormat, text)
			return t, err == nil && !strings.Contains(text, "  ")
		}
		t, err := time.Parse(time.RFC850, text)
		return t, err == nil
	}

	t, err := time.Parse(time.ANSIC, text)
	return t, err == nil && len(text) == len(time.ANSIC)
}

// singleDate parses the date in the named header. The header must occur only once: if it is repeated, singleDate
// reports it as present but not valid.
func singleDate(h *fasthttp.ResponseHeader, name string) (t time.Time, isPresent, isValid bool) {
	values := h.PeekAll(name)
	if len(values) != 1 {
		return t, len(values) > 0, false
	}

	t, isValid = parseDate(values[0])
	return t, true, isValid
}
