package jsonfield

import (
	"fmt"
	"strings"
	"testing"
)

func mustReader(t *testing.T, conditions []Condition, paths ...string) *Reader {
	t.Helper()
	reader, err := NewReader(conditions, paths...)
	if err != nil {
		t.Fatal(err)
	}
	return reader
}

// nested returns a body with arrays in it, which has this many levels in all.
func nested(levels int) string {
	return `{"model": "a", "x": ` + strings.Repeat("[", levels-1) + strings.Repeat("]", levels-1) + `}`
}

// withNames returns a body that has this many names, of which model is the last.
func withNames(count int) string {
	var body strings.Builder
	for i := range count - 1 {
		fmt.Fprintf(&body, `"name%d": 0, `, i)
	}
	return "{" + body.String() + `"model": "a"}`
}

func TestReadFindsValues(t *testing.T) {
	t.Parallel()
	reader := mustReader(t, []Condition{{"stream": {"true", ""}}, {"stream": {"*"}}}, "model", "params.name")

	tests := []struct{ name, body, path, want string }{
		{"a string", `{"model": "Large-1"}`, "model", "Large-1"},
		{"white space", " \r\n{\t\"model\" : \"a\" }\n", "model", "a"},
		{"escapes", `{"mod\u0065l": "a\/\u00e9\ud83d\ude00"}`, "model", "a/é😀"},
		{"an integer", `{"model": -42}`, "model", "-42"},
		{"minus zero", `{"model": -0}`, "model", "0"},
		{"the largest integer", `{"model": 9007199254740991}`, "model", "9007199254740991"},
		{"a boolean", `{"stream": false}`, "stream", "false"},
		{"the longest value", `{"model": "` + strings.Repeat("a", 1024) + `"}`, "model", strings.Repeat("a", 1024)},
		{"a nested field", `{"name": "x", "params": {"a": {"name": "y"}, "name": "z"}}`, "params.name", "z"},
		{"a missing field", `{"x": {"model": "a"}, "models": "b"}`, "model", ""},
		{"null", `{"model": null}`, "model", ""},
		{"null along the path", `{"params": null}`, "params.name", ""},
		{"repeated names elsewhere", `{"a": 1, "a": {"model": 1, "model": 2}, "model": "a"}`, "model", "a"},
		{"invalid Unicode elsewhere", "{\"\\ud83d\": \"\\ud83d \xff\", \"model\": \"a\"}", "model", "a"},
		{"the longest name", `{"x": {"a": 1,   "` + strings.Repeat("a", 4096) + `": 0}, "model": "a"}`, "model", "a"},
		{"a long text", `{"x": {"a": "` + strings.Repeat("a", 5000) + `"}, "model.id": 1, "model": "a"}`, "model", "a"},
		{"the deepest nesting", nested(128), "model", "a"},
		{"the most names", withNames(1000), "model", "a"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			values, err := reader.Read(nil, []byte(test.body))

			if got := values.Get(test.path).Text; got != test.want || err != nil {
				t.Errorf("%s: got %s = %q and the error %v, want %q", test.body, test.path, got, err, test.want)
			}
		})
	}
}

func TestReadRefusesAmbiguousBodies(t *testing.T) {
	t.Parallel()
	reader := mustReader(t, []Condition{{"stream": {"true"}}}, "model", "params.name", "kind")

	tests := []struct{ name, body, wantErr string }{
		{"only spaces", ` `, "ends before"},
		{"a truncated body", `{"model": "a"`, "ends before"},
		{"a trailing comma", `{"model": "a",}`, "invalid JSON after"},
		{"a name without quotes", `{model: "a"}`, "invalid JSON after 1 bytes"},
		{"an object as a name", `{{"a": 1}: 2}`, "invalid JSON after 1 bytes"},
		{"a byte order mark", "\ufeff{}", "invalid JSON after 0 bytes"},
		{"an error elsewhere", `{"model": "a", "x": [NaN]}`, "invalid JSON after"},
		{"a second object", `{"model": "a"} {"model": "b"}`, "text after"},
		{"a batch", `[{"model": "a"}]`, "send the calls of a batch one by one"},
		{"a string", `"model"`, "must be one JSON object"},
		{"an array along the path", `{"params": [{"name": "a"}]}`, "params must be an object"},
		{"a repeated name", `{"model": "a", "model": "b"}`, "model twice"},
		{"a repeated name after null", `{"model": null, "mod\u0065l": "b"}`, "model twice"},
		{"a repeated object", `{"params": {"name": "a"}, "params": {}}`, "params twice"},
		{"upper case", `{"Model": "b"}`, "model in another spelling"},
		{"the Kelvin sign", `{"\u212aind": "b"}`, "kind in another spelling"},
		{"a long s", `{"paramſ": {}}`, "params in another spelling"},
		{"a dash", `{"params": {"na-me": "b"}}`, "params.name in another spelling"},
		{"many underscores", `{"mo` + strings.Repeat("_", 500) + `del": "b"}`, "model in another spelling"},
		{"an invalid byte in the name", "{\"mo\xffdel\": \"b\"}", "model in another spelling"},
		{"a NUL in a name", `{"model\u0000x": "b"}`, "control character"},
		{"a prototype", `{"params": {"__proto__": {"name": "b"}}}`, "is __proto__"},
		{"a path as one name", `{"params": {"name": "a"}, "params.name": "b"}`, "begins with params and a dot"},
		{"a long name", `{"` + strings.Repeat("a", 4097) + `": 0}`, "a name of more than 4096 bytes"},
		{"a long name elsewhere", `{"x": [{"a": 1, "` + strings.Repeat("a", 4097) + `": ?`, "a name of more than"},
		{"a huge invalid value", `{"model": "` + strings.Repeat("\xff", 7000) + `"}`, "at most 1024 bytes"},
		{"too many names", withNames(1001), "more than 1000 names"},
		{"too deep", nested(129), "more than 128 levels"},
		{"a list", `{"model": ["a"]}`, "model must be a string or an integer"},
		{"a boolean", `{"model": true}`, "model must be a string or an integer"},
		{"a fraction", `{"model": 1.0}`, "model must be a string or an integer"},
		{"an exponent", `{"model": 1e3}`, "model must be a string or an integer"},
		{"an integer that JavaScript rounds", `{"model": -9007199254740993}`, "an integer from"},
		{"a number for a boolean", `{"stream": 1}`, "stream must be true or false"},
		{"a string for a boolean", `{"stream": "true"}`, "stream must be true or false"},
		{"a line break in the value", `{"model": "a\n"}`, "model must not have control characters"},
		{"half an emoji in the value", `{"model": "a\ud83d"}`, "model must be valid Unicode"},
		{"an invalid byte in the value", "{\"model\": \"a\xff\"}", "model must be valid Unicode"},
		{"a long value", `{"model": "` + strings.Repeat("a", 1025) + `"}`, "at most 1024 bytes"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, err := reader.Read(nil, []byte(test.body))

			if err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("%s: got %v, want an error with %q", test.body, err, test.wantErr)
			}
		})
	}
}

// Errors go to the access log, and the body of a login has a password.
func TestErrorsDoNotQuoteTheBody(t *testing.T) {
	t.Parallel()
	reader := mustReader(t, nil, "email")

	for _, body := range []string{`{"hunter2": ?}`, `{"a": "hunter2\x"}`, `{"email": ["hunter2"]}`, `{hunter2}`} {
		_, err := reader.Read(nil, []byte(body))

		if err == nil || strings.ContainsAny(err.Error(), `'"\`) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: got %v, want an error without text from the body", body, err)
		}
	}
}

// The next request on the connection overwrites the body.
func TestValuesDoNotReferToTheBody(t *testing.T) {
	t.Parallel()
	body := []byte(`{"model": "small"}`)

	values, err := mustReader(t, nil, "model").Read(nil, body)
	clear(body)

	if want := (Value{Path: "model", Text: "small", Folded: "small"}); values.Get("model") != want {
		t.Errorf("got %q and the error %v, want %q", values, err, want)
	}
}
