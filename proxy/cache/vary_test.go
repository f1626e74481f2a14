package cache

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestCanonicalizeLanguages(t *testing.T) {
	t.Parallel()
	cases := map[string]string{
		"DE":                               "de",
		"de-DE,de;q=0.9":                   "de-DE,de;q=0.9",
		"EN-us, ZH-hANS-cn;q=0.8, *;Q=0.5": "en-US, zh-Hans-CN;q=0.8, *;q=0.5",

		"":       "",
		"-":      "-",
		"a-":     "a-",
		"es-419": "es-419",
		"\xff":   "\xff",
	}
	for _, in := range slices.Sorted(maps.Keys(cases)) {
		t.Run(testutil.CaseName(in), func(t *testing.T) {
			want := cases[in]
			got := []byte(in)
			canonicalizeLanguages(got)
			if string(got) != want {
				t.Errorf("%q became %q, want %q", in, got, want)
			}
		})
	}
}

// The time must grow with the number of values, not with its square.
func BenchmarkLongAcceptLanguage(b *testing.B) {
	var h fasthttp.RequestHeader
	h.Set(fasthttp.HeaderAcceptLanguage, strings.Repeat("a,", 8000))
	for b.Loop() {
		appendValues(nil, fasthttp.HeaderAcceptLanguage, &h)
	}
}
