package meter

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The result must not depend on how the body is split into writes.
func TestMeterFindsTheNumberAtItsPath(t *testing.T) {
	t.Parallel()

	type testCase struct {
		path      string
		body      string
		want      int
		wantFound bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.path, test.body), func(t *testing.T) {
			t.Helper()
			format := JSON
			if strings.HasPrefix(test.body, "data:") || strings.HasPrefix(test.body, "event:") {
				format = ServerSentEvents
			}
			for _, size := range []int{1, 3, len(test.body) + 1} {
				meter := New(test.path, format)
				for rest := test.body; rest != ""; {
					n := min(size, len(rest))
					_, _ = meter.Write([]byte(rest[:n]))
					rest = rest[n:]
				}

				if got, ok := meter.Value(); got != test.want || ok != test.wantFound {
					t.Errorf("%s in %s, %d bytes at a time: got %d, %v; want %d, %v",
						test.path, test.body, size, got, ok, test.want, test.wantFound)
				}
			}
		})
	}

	f(testCase{
		path:      "usage.total_tokens",
		body:      `{"id":"x","usage":{"prompt_tokens":3,"total_tokens":42}}`,
		want:      42,
		wantFound: true,
	})
	f(testCase{
		path:      "usage.total_tokens",
		body:      " {\n \"usage\" : { \"total_tokens\" : 42 } } ",
		want:      42,
		wantFound: true,
	})
	f(testCase{path: "total", body: `{"total":7}`, want: 7, wantFound: true})
	f(testCase{path: "total", body: `{"total":7.2}`, want: 8, wantFound: true}) // rounded up
	f(testCase{path: "total", body: `{"total":1e3}`, want: 1000, wantFound: true})
	f(testCase{path: "total", body: `{"\u0074otal":5}`, want: 5, wantFound: true}) // an escaped t

	// Only the exact path in the document counts, never what a model has written.
	f(testCase{
		path:      "usage.total",
		body:      `{"text":"\"usage\":{\"total\":1}","usage":{"total":9}}`,
		want:      9,
		wantFound: true,
	})
	f(testCase{path: "usage.total", body: `{"text":"{\"usage\":{\"total\":1}}"}`})
	f(testCase{path: "usage.total", body: `{"choices":[{"usage":{"total":1}}],"arguments":{"usage":{"total":2}}}`})
	f(testCase{path: "usage.total", body: `{"usage":[{"total":1}],"total":3}`})
	f(testCase{path: "usage.total", body: `[[{"usage":{"total":1}}],{"a":[{"usage":{"total":1}}]}]`})
	f(testCase{path: "total", body: `{"a":[1,2,3],"b":{"total":4}}`})

	// Values that are no numbers or are negative are ignored, and a huge one is capped.
	f(testCase{path: "total", body: `{"total":"7"}`})
	f(testCase{path: "total", body: `{"total":null}`})
	f(testCase{path: "total", body: `{"total":-7}`})
	f(testCase{path: "total", body: `{"total":[7]}`})
	f(testCase{path: "total", body: `<html>{"total":7}</html>`})
	f(testCase{path: "total", body: ``})
	f(testCase{path: "total", body: `{"total":1e300}`, want: math.MaxInt32 * 1024, wantFound: true}) // maxValue

	// In streams (JSON lines, server-sent events, or an array of documents), the largest number counts. Of events, only
	// the lines that begin with "data:" are read.
	f(testCase{
		path:      "eval_count",
		body:      "{\"done\":false}\n{\"done\":true,\"eval_count\":12}\n",
		want:      12,
		wantFound: true,
	})
	f(testCase{
		path:      "usage.total",
		body:      "data: {\"usage\":null}\n\ndata: {\"usage\":{\"total\":12}}\n\ndata: [DONE]\n\n",
		want:      12,
		wantFound: true,
	})
	f(testCase{
		path:      "usage.total",
		body:      "event: a\r\ndata:{\"usage\":{\"total\":12}}\r\n\r\ndata: {\"usage\":{\"total\":3}}\r\n",
		want:      12,
		wantFound: true,
	})
	f(testCase{ // 99 is inside a string, and 98 is in a comment line
		path: "usage.total",
		body: "data: {\"text\":\"data: {\\\"usage\\\":{\\\"total\\\":99}}\"}\n\n: {\"usage\":{\"total\":98}}\n",
	})
	f(testCase{ // the connection broke
		path:      "usage.total",
		body:      "data: {\"usage\":{\"total\":12",
		want:      12,
		wantFound: true,
	})
	f(testCase{
		path:      "usage.total",
		body:      `[{"usage":{"total":1}}, {"usage":{"total":12}},99]`,
		want:      12,
		wantFound: true,
	})

	// "+" adds the largest number of each path, and "|" takes the largest of its alternatives.
	f(testCase{path: "u.in+u.out", body: `{"u":{"in":40,"out":2}}`, want: 42, wantFound: true})
	f(testCase{path: "u.in+u.out", body: `{"u":{"in":null,"out":2}}`, want: 2, wantFound: true})
	f(testCase{path: "u.in+u.out", body: `{"u":{"in":-40,"out":2}}`, want: 2, wantFound: true})
	f(testCase{path: "u.in+u.out", body: `{"u":{"in":40,"out":1}} {"u":{"out":2}}`, want: 42, wantFound: true})
	f(testCase{path: "a|b.c", body: `{"b":{"c":5}}`, want: 5, wantFound: true})
	f(testCase{path: "a|b+c|d", body: `{"a":1,"b":2,"c":3,"d":4}`, want: 5, wantFound: true}) // b + c
	f(testCase{path: "a|b+c", body: `{"d":4}`})

	// "[]" adds up the elements of an array, in each document by itself.
	f(testCase{path: "a[].n", body: `{"a":[{"n":40},{"m":9},7,{"n":2}]}`, want: 42, wantFound: true})
	f(testCase{path: "a[].n", body: `{"a":[{"n":40}]} {"a":[{"n":40},{"n":2}]}`, want: 42, wantFound: true})
	f(testCase{path: "a[]", body: `{"a":[40,[9],-9,2]}`, want: 42, wantFound: true})
	f(testCase{path: "a[].n", body: `{"a":{"n":40}}`})
}

// In random documents, the meter finds the same number as encoding/json.
func TestMeterMatchesEncodingJSON(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(1, 2))
	keys := []string{"a", "b", "usage", `q"`, "ü", ""}

	// randomValue returns an object, an array, a string that looks like JSON, a literal or a number.
	var randomValue func(depth int) any
	randomValue = func(depth int) any {
		switch kind := rng.IntN(10); {
		case kind < 5 && depth < 5:
			object := map[string]any{}
			for range rng.IntN(4) {
				object[keys[rng.IntN(len(keys))]] = randomValue(depth + 1)
			}
			return object
		case kind < 6 && depth < 5:
			return []any{randomValue(depth + 1), randomValue(depth + 1)}
		case kind < 7:
			return `{"a":{"b":1}}\`
		case kind < 8:
			return []any{nil, true, false}[rng.IntN(3)]
		}
		return rng.IntN(1000)
	}

	found := 0
	for range 50_000 {
		document := randomValue(0)
		text, err := json.Marshal(document)
		if err != nil {
			t.Fatal(err)
		}

		// The path has one or two of the keys a, b and usage.
		path := []string{keys[rng.IntN(3)], keys[rng.IntN(3)]}[:1+rng.IntN(2)]
		if _, isArray := document.([]any); isArray {
			continue // the meter reads an array at the top as a stream of documents
		}

		want := document
		for _, key := range path {
			object, _ := want.(map[string]any)
			want = object[key]
		}
		wantNumber, isNumber := want.(int)

		meter := New(strings.Join(path, "."), JSON)
		_, _ = meter.Write(text)
		if got, ok := meter.Value(); ok != isNumber || got != wantNumber {
			t.Fatalf("%v in %s: got %d, %v; want %d, %v", path, text, got, ok, wantNumber, isNumber)
		}
		if isNumber {
			found++
		}
	}

	// The comparison would prove little if the path hardly ever led to a number. 500 is an arbitrary 1 %.
	if found < 500 {
		t.Errorf("only %d documents have a number", found)
	}
}
