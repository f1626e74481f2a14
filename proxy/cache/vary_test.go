package cache

import (
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Spellings of Accept-Language that differ only in case select the same variant.
func TestLanguagesGetTheirUsualCase(t *testing.T) {
	t.Parallel()
	f := func(value, want string) {
		t.Run(testutil.CaseName(value), func(t *testing.T) {
			got := []byte(value)
			canonicalizeLanguages(got)
			if string(got) != want {
				t.Errorf("%q became %q, want %q", value, got, want)
			}
		})
	}

	f("DE", "de")
	f("de-DE,de;q=0.9", "de-DE,de;q=0.9")
	f("EN-us, ZH-hANS-cn;q=0.8, *;Q=0.5", "en-US, zh-Hans-CN;q=0.8, *;q=0.5")

	// These have no case to correct.
	f("", "")
	f("-", "-")
	f("a-", "a-")
	f("es-419", "es-419")
	f("\xff", "\xff")
}

// The time must grow with the number of values, not with its square.
func BenchmarkLongAcceptLanguage(b *testing.B) {
	var h fasthttp.RequestHeader
	h.Set(fasthttp.HeaderAcceptLanguage, strings.Repeat("a,", 8000))
	for b.Loop() {
		appendValues(nil, fasthttp.HeaderAcceptLanguage, &h)
	}
}
