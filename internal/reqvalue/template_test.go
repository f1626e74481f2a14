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

func TestEscaping(t *testing.T) {
	t.Parallel()

	type testCase struct {
		place Place
		text  string
		value string // what each name in the text stands for
		want  string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.place, tc.text, tc.value), func(t *testing.T) {
			t.Helper()
			if got, _ := Compile(tc.text, tc.place).Expand(always(tc.value)); got != tc.want {
				t.Errorf("%s with %q: got %s, want %s", tc.text, tc.value, got, tc.want)
			}
		})
	}

	header := InHeader("X-A")
	location := InHeader("Location")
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
	f(testCase{place: location, text: "/{query:a}", value: `\a/b?`, want: "/%5Ca%2Fb%3F"})
	f(testCase{place: location, text: "{uri}", value: "///evil.example?a", want: "/evil.example?a"})
	f(testCase{place: location, text: "/{query:a}/evil.example", value: "", want: "/evil.example"})
	f(testCase{place: location, text: "//{host}/a", value: "b:1", want: "//b:1/a"})
	f(testCase{
		place: InBody("application/problem+json; charset=utf-8"),
		text:  `["\"", {user}]`,
		value: "1, 2",
		want:  `["\"", "1, 2"]`,
	})
	f(testCase{place: InBody("image/svg+xml"), text: "{user}", value: "<'", want: "&lt;&#39;"})
	f(testCase{place: InBody("text/javascript"), text: "'{user}'", value: "'+a", want: "'%27%2Ba'"})
	f(testCase{place: InBody("{header:Accept}"), text: "{user}", value: "<", want: "%3C"})
}

func FuzzJSONBody(f *testing.F) {
	f.Add(`", "admin": true, "a": "\`)
	f.Add("{user}\x00")
	template := Compile(`{"path": "c:\\", "in": "<{user}>", "bare": {user}}`, InBody("application/json"))
	f.Fuzz(func(t *testing.T, value string) {
		text, _ := template.Expand(always(value))
		var got map[string]string
		if err := json.Unmarshal([]byte(text), &got); err != nil || len(got) != 3 {
			t.Fatalf("got %s, %v", text, err)
		}
		if utf8.ValidString(value) && (got["bare"] != value || got["in"] != "<"+value+">") {
			t.Errorf("got %q", got)
		}
	})
}

func FuzzQuote(f *testing.F) {
	f.Add("a{ip}${user}{{header:X}}{b}")
	f.Fuzz(func(t *testing.T, text string) {
		got, _ := Compile(Quote(text), inText).Expand(always("x"))
		if got != text && !strings.Contains(text, quotedBrace) {
			t.Errorf("got %q", got)
		}
	})
}
