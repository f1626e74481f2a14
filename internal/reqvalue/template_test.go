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
	f := func(place Place, text, value, want string) {
		t.Helper()
		t.Run(testutil.CaseName(place, text, value), func(t *testing.T) {
			t.Helper()
			if got, _ := Compile(text, place).Expand(always(value)); got != want {
				t.Errorf("%s with %q: got %s, want %s", text, value, got, want)
			}
		})
	}
	header, location := InHeader("X-A"), InHeader("Location")
	f(header, "{user}", "a\r\nb; {ip}", "a%0D%0Ab; {ip}")
	f(header, "{user}", " root", "%20root")
	f(header, "{{user}} {users} {ip:x} ${ip}", "a", "{a} {users} {ip:x} ${ip}")
	f(header, `attachment; filename="{query:a}"`, `a\"; b`, `attachment; filename="a\\\"; b"`)
	f(header, `attachment; filename={query:a}`, `a; b`, `attachment; filename=a%3B%20b`)
	f(header, "https://a/?b={query:a}", "a&c=d", "https://a/?b=a%26c%3Dd")
	f(InHeader("Set-Cookie"), `a="{query:a}"`, `"; Domain=b`, `a="%22%3B%20Domain=b"`)
	f(location, "/{query:a}", `\a/b?`, "/%5Ca%2Fb%3F")
	f(location, "{uri}", "///evil.example?a", "/evil.example?a")
	f(location, "/{query:a}/evil.example", "", "/evil.example")
	f(location, "//{host}/a", "b:1", "//b:1/a")
	f(InBody("application/problem+json; charset=utf-8"), `["\"", {user}]`, "1, 2", `["\"", "1, 2"]`)
	f(InBody("image/svg+xml"), "{user}", "<'", "&lt;&#39;")
	f(InBody("text/javascript"), "'{user}'", "'+a", "'%27%2Ba'")
	f(InBody("{header:Accept}"), "{user}", "<", "%3C")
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
		if got, _ := Compile(Quote(text), inText).Expand(always("x")); got != text && !strings.Contains(text, quotedBrace) {
			t.Errorf("got %q", got)
		}
	})
}
