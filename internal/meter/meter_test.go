package meter

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMeter(t *testing.T) {
	t.Parallel()
	f := func(path, body string, want int, found bool) {
		t.Helper()
		t.Run(testutil.CaseName(path, body), func(t *testing.T) {
			t.Helper()
			for _, size := range []int{1, 3, len(body) + 1} {
				m := New(path, strings.HasPrefix(body, "data:") || strings.HasPrefix(body, "event:"))
				for rest := body; rest != ""; {
					n := min(size, len(rest))
					_, _ = m.Write([]byte(rest[:n]))
					rest = rest[n:]
				}
				if got, ok := m.Value(); got != want || ok != found {
					t.Errorf("%s in %s, %d bytes at a time: got %d, %v; want %d, %v", path, body, size, got, ok, want, found)
				}
			}
		})
	}
	f("usage.total_tokens", `{"id":"x","usage":{"prompt_tokens":3,"total_tokens":42}}`, 42, true)
	f("usage.total_tokens", " {\n \"usage\" : { \"total_tokens\" : 42 } } ", 42, true)
	f("total", `{"total":7}`, 7, true)
	f("total", `{"total":7.2}`, 8, true)
	f("total", `{"total":1e3}`, 1000, true)
	f("total", `{"\u0074otal":5}`, 5, true)

	// Only the exact path in the document counts, never what a model has written.
	f("usage.total", `{"text":"\"usage\":{\"total\":1}","usage":{"total":9}}`, 9, true)
	f("usage.total", `{"text":"{\"usage\":{\"total\":1}}"}`, 0, false)
	f("usage.total", `{"choices":[{"usage":{"total":1}}],"arguments":{"usage":{"total":2}}}`, 0, false)
	f("usage.total", `{"usage":[{"total":1}],"total":3}`, 0, false)
	f("usage.total", `[[{"usage":{"total":1}}],{"a":[{"usage":{"total":1}}]}]`, 0, false)
	f("total", `{"a":[1,2,3],"b":{"total":4}}`, 0, false)

	// Non-numeric values are ignored.
	f("total", `{"total":"7"}`, 0, false)
	f("total", `{"total":null}`, 0, false)
	f("total", `{"total":-7}`, 0, false)
	f("total", `{"total":[7]}`, 0, false)
	f("total", `<html>{"total":7}</html>`, 0, false)
	f("total", ``, 0, false)
	f("total", `{"total":1e300}`, math.MaxInt32*1024, true)

	// In streams, the largest number counts.
	f("eval_count", "{\"done\":false}\n{\"done\":true,\"eval_count\":12}\n", 12, true)
	f("usage.total", "data: {\"usage\":null}\n\ndata: {\"usage\":{\"total\":12}}\n\ndata: [DONE]\n\n", 12, true)
	f("usage.total", "event: a\r\ndata:{\"usage\":{\"total\":12}}\r\n\r\ndata: {\"usage\":{\"total\":3}}\r\n", 12, true)
	f("usage.total", "data: {\"text\":\"data: {\\\"usage\\\":{\\\"total\\\":99}}\"}\n\n: {\"usage\":{\"total\":98}}\n", 0, false)
	f("usage.total", "data: {\"usage\":{\"total\":12", 12, true) // the connection broke
	f("usage.total", `[{"usage":{"total":1}}, {"usage":{"total":12}},99]`, 12, true)

	// Sums and alternatives.
	f("u.in+u.out", `{"u":{"in":40,"out":2}}`, 42, true)
	f("u.in+u.out", `{"u":{"in":null,"out":2}}`, 2, true)
	f("u.in+u.out", `{"u":{"in":-40,"out":2}}`, 2, true)
	f("u.in+u.out", `{"u":{"in":40,"out":1}} {"u":{"out":2}}`, 42, true)
	f("a|b.c", `{"b":{"c":5}}`, 5, true)
	f("a|b+c|d", `{"a":1,"b":2,"c":3,"d":4}`, 5, true)
	f("a|b+c", `{"d":4}`, 0, false)
}

// In random documents, the meter finds the same number as encoding/json.
func TestMeterMatchesEncodingJSON(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(1, 2))
	keys := []string{"a", "b", "usage", `q"`, "ü", ""}
	var value func(depth int) any
	value = func(depth int) any {
		switch n := rng.IntN(10); {
		case n < 5 && depth < 5:
			object := map[string]any{}
			for range rng.IntN(4) {
				object[keys[rng.IntN(len(keys))]] = value(depth + 1)
			}
			return object
		case n < 6 && depth < 5:
			return []any{value(depth + 1), value(depth + 1)}
		case n < 7:
			return `{"a":{"b":1}}\`
		case n < 8:
			return []any{nil, true, false}[rng.IntN(3)]
		}
		return rng.IntN(1000)
	}
	found := 0
	for range 50_000 {
		document := value(0)
		text, err := json.Marshal(document)
		if err != nil {
			t.Fatal(err)
		}
		path := []string{keys[rng.IntN(3)], keys[rng.IntN(3)]}[:1+rng.IntN(2)]
		want := document
		for _, key := range path {
			object, _ := want.(map[string]any)
			want = object[key]
		}
		if _, isStream := document.([]any); isStream {
			continue
		}
		n, isNumber := want.(int)
		m := New(strings.Join(path, "."), false)
		_, _ = m.Write(text)
		if got, ok := m.Value(); ok != isNumber || got != n {
			t.Fatalf("%v in %s: got %d, %v; want %d, %v", path, text, got, ok, n, isNumber)
		}
		if isNumber {
			found++
		}
	}
	if found < 500 {
		t.Errorf("only %d documents have a number", found)
	}
}

func BenchmarkMeter(b *testing.B) {
	event := []byte("data: " + fmt.Sprintf(`{"id":"chatcmpl-1","choices":[{"delta":{"content":%q}}]}`, strings.Repeat("word ", 10)) + "\n\n")
	m := New("usage.total_tokens", true)
	b.SetBytes(int64(len(event)))
	for b.Loop() {
		_, _ = m.Write(event)
	}
}
