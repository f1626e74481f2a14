package jsonfield_test

import (
	"bytes"
	"encoding/json"
	"slices"
	"testing"
)

// FuzzParsersAgree checks that an accepted body is valid JSON, and that Go's parsers refuse it or see the same values.
func FuzzParsersAgree(f *testing.F) {
	f.Add([]byte(`{"model":"small","params":{"name":"search"},"max_tokens":100,"stream":true}`))
	f.Add([]byte(`{"model":"small","Model":"large"}`))
	f.Add([]byte(`{"params":{"name":"search"},"params":{"n\u0061me":null}}`))
	f.Add([]byte(`{"max_tokens":9007199254740993}`))
	for _, body := range newBodyGenerator(3).generate(50) {
		f.Add(body)
	}
	parseAsGateway := newGatewayParser()
	parsers := goParsers()

	f.Fuzz(func(t *testing.T, body []byte) {
		forwarded := bytes.Clone(body)
		ours := parseAsGateway(forwarded)
		if !bytes.Equal(forwarded, body) {
			t.Fatalf("%q: the gateway has changed the body to %q", body, forwarded)
		}
		if ours == nil {
			return
		}

		if !json.Valid(body) {
			t.Errorf("%q: the gateway accepts invalid JSON", body)
		}
		for name, parse := range parsers {
			if theirs := parse(body); theirs != nil && !slices.Equal(ours, theirs) {
				t.Errorf("%q: for %q, the gateway sees %q, and %s sees %q", body, comparedPaths(), ours, name, theirs)
			}
		}
	})
}
