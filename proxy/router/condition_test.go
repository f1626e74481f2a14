package router

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A pattern matches the whole value in any case. A * at its beginning or end stands for any text.
func TestConditionMatches(t *testing.T) {
	t.Parallel()
	f := func(pattern, value string, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(pattern, value), func(t *testing.T) {
			t.Helper()
			if got := (Condition{Value: pattern}).Matches([]byte(value)); got != want {
				t.Errorf("%q and %q: got %t, want %t", pattern, value, got, want)
			}
		})
	}

	f("websocket", "WebSocket", true)
	f("web", "websocket", false)
	f("socket", "websocket", false)
	f("websocket", "web", false)
	f("*", "", true)
	f("*", "a", true)
	f("web*", "websocket", true)
	f("web*", "a web", false)
	f("*socket", "websocket", true)
	f("*socket", "sockets", false)
	f("*+json*", "application/ld+JSON; q=1", true)
	f("*+json*", "application/json", false)
}

// The condition is service="w s". It holds for every query in which some server could find that parameter: in any case,
// escaped, repeated, next to a semicolon, or with punctuation in its name, which some servers ignore.
func TestConditionMatchesQuery(t *testing.T) {
	t.Parallel()
	for query, want := range map[string]bool{
		"":                           false,
		"?service":                   false,
		"?x=service=w+s":             false,
		"?services=w+s":              false,
		"?a=1;b=2&service=W+S":       true,
		"?SERVICE=w+s":               true,
		"?%73ervice=w%20s":           true,
		"?service=other&service=w+s": true,
		"?service=w+s&service=other": true,
		"?a=1;service=w+s":           true,
		"?service=w+s;a=1":           true,
		"?]service=w+s":              true,
	} {
		t.Run(testutil.CaseName(query), func(t *testing.T) {
			if got := (Condition{IsQuery: true, Name: "service", Value: "w s"}).MatchesQuery(query); got != want {
				t.Errorf("%s: got %t, want %t", query, got, want)
			}
		})
	}
}
