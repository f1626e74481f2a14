package jsonfield

import "testing"

func TestCheckPath(t *testing.T) {
	t.Parallel()

	for _, path := range []string{"model", "params.name", "_meta.user-id", "$ref", "@type", "größe", "2fa.code"} {
		if err := CheckPath(path); err != nil {
			t.Errorf("%s: got %v, want no error", path, err)
		}
	}

	invalid := []string{"", "a.", ".a", "$.model", "/model", "json:model", "a.0.b", "a[0]", "a.*", "a b", "a+b", "_"}
	for _, path := range invalid {
		if CheckPath(path) == nil {
			t.Errorf("%q is accepted, want an error", path)
		}
	}
}

func TestCheckQuery(t *testing.T) {
	t.Parallel()
	reader := mustReader(t, nil, "model", "params.name")

	for _, query := range []string{"", "?api-version=1", "?name=model", "?models=a"} {
		if err := reader.CheckQuery(query); err != nil {
			t.Errorf("%s: got %v, want no error", query, err)
		}
	}

	for _, query := range []string{"?model=a", "?a=1;MODEL", "?mod%65l[]=a", "?params[name]=a", "?params.name=a"} {
		if reader.CheckQuery(query) == nil {
			t.Errorf("%s is accepted, want an error", query)
		}
	}
}

func TestIsJSONType(t *testing.T) {
	t.Parallel()
	tests := map[string]bool{
		"application/json":                         true,
		`Application/JSON; Charset="UTF-8"`:        true,
		"application/json;charset=utf8":            true,
		"application/merge-patch+json":             true,
		"application/json; odata.metadata=minimal": true,

		"":                                       false,
		"text/plain":                             false,
		"text/x+json":                            false,
		"application/jsonl":                      false,
		"application/json, text/plain":           false,
		"application/json; charset=utf-16":       false,
		`application/json; a=";charset=utf-7"`:   false,
		"application/x-www-form-urlencoded+json": false,

		`application/json; a="multipart/form-data"`:           false,
		`application/json; a=";charset=utf-7"; charset=utf-8`: false,
	}
	for contentType, want := range tests {
		if got := IsJSONType([]byte(contentType)); got != want {
			t.Errorf("%q: got %t, want %t", contentType, got, want)
		}
	}
}
