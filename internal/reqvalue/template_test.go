package reqvalue

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// always is a request in which all values are equal.
type always string

func (a always) Value(Name) string { return string(a) }

// Clients choose the values, so a value must not be able to break out of its place in a template.
func TestValuesAreEscapedForTheirPlace(t *testing.T) {
	t.Parallel()

	type testCase struct {
		place Place
		text  string
		value string // what each name in the text stands for
		want  string
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.place, test.text, test.value), func(t *testing.T) {
			t.Helper()
			if got, _ := Compile(test.text, test.place).Expand(always(test.value)); got != test.want {
				t.Errorf("%s with %q: got %s, want %s", test.text, test.value, got, test.want)
			}
		})
	}

	header := InHeader("X-A")
	location := InHeader("Location")

	// In a header, a value can add neither a line nor a parameter. It is not expanded again, nor are unknown names.
	f(testCase{place: header, text: "{user}", value: "a\r\nb; {ip}", want: "a%0D%0Ab; {ip}"})
	f(testCase{place: header, text: "{user}", value: " root", want: "%20root"})
	f(testCase{place: header, text: "{{user}} {users} {ip:x} ${ip}", value: "a", want: "{a} {users} {ip:x} ${ip}"})
	f(testCase{
		place: header,
		text:  `attachment; filename="{query:a}"`,
		value: `a\"; b`,
		want:  `attachment; filename="a\\\"; b"`,
	})
	f(testCase{
		place: header,
		text:  `attachment; filename={query:a}`,
		value: `a; b`,
		want:  `attachment; filename=a%3B%20b`,
	})
	f(testCase{place: header, text: "https://a/?b={query:a}", value: "a&c=d", want: "https://a/?b=a%26c%3Dd"})
	f(testCase{
		place: InHeader("Set-Cookie"),
		text:  `a="{query:a}"`,
		value: `"; Domain=b`,
		want:  `a="%22%3B%20Domain=b"`,
	})

	// A value cannot redirect to another host, unless the template says so.
	f(testCase{place: location, text: "/{query:a}", value: `\a/b?`, want: "/%5Ca%2Fb%3F"})
	f(testCase{place: location, text: "{uri}", value: "///evil.example?a", want: "/evil.example?a"})
	f(testCase{place: location, text: "/{query:a}/evil.example", value: "", want: "/evil.example"})
	f(testCase{place: location, text: "//{host}/a", value: "b:1", want: "//b:1/a"})

	// In a body, the content type decides. For an unknown type, values are percent-encoded.
	f(testCase{
		place: InBody("application/problem+json; charset=utf-8"),
		text:  `["\"", {user}]`,
		value: "1, 2",
		want:  `["\"", "1, 2"]`,
	})
	f(testCase{place: InBody("image/svg+xml"), text: "{user}", value: "<'", want: "&lt;&#39;"})
	f(testCase{place: InBody("text/javascript"), text: "'{user}'", value: "'+a", want: "'%27%2Ba'"})
	// A type that the client chooses is unknown too.
	f(testCase{place: InBody("{header:Accept}"), text: "{user}", value: "<", want: "%3C"})
}

// No value can break the JSON or add a key to it, whether the template has it inside a string or bare.
func FuzzJSONBody(f *testing.F) {
	f.Add(`", "admin": true, "a": "\`)
	f.Add("{user}\x00")

	template := Compile(`{"path": "c:\\", "in": "<{user}>", "bare": {user}}`, InBody("application/json"))
	f.Fuzz(func(t *testing.T, value string) {
		text, _ := template.Expand(always(value))
		var got map[string]string
		if err := json.Unmarshal([]byte(text), &got); err != nil || len(got) != 3 { // path, in and bare
			t.Fatalf("got %s, %v", text, err)
		}

		// JSON cannot carry invalid UTF-8, so only a valid value comes back as it was.
		if utf8.ValidString(value) && (got["bare"] != value || got["in"] != "<"+value+">") {
			t.Errorf("got %q, want the value %q in both places", got, value)
		}
	})
}

// Quoted text expands to itself, unless it contains the noncharacter that Quote uses as its marker.
func FuzzQuote(f *testing.F) {
	f.Add("a{ip}${user}{{header:X}}{b}")
	f.Fuzz(func(t *testing.T, text string) {
		got, _ := Compile(Quote(text), inText).Expand(always("x"))
		if got != text && !strings.Contains(text, quotedBrace) {
			t.Errorf("got %q, want %q", got, text)
		}
	})
}
