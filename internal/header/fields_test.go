package header

import (
	"testing"

	"github.com/valyala/fasthttp"
)

// Later steps look for canonical names only, so they would miss a credential in any other spelling.
func TestImportKeepsOnlyValidNamesAndMakesThemCanonical(t *testing.T) {
	t.Parallel()

	var from, to fasthttp.RequestHeader
	from.DisableNormalizing()
	from.Add("authorization", "Bearer a")
	from.Add("not a token", "b")

	Import(&to, &from, func([]byte, Class) bool { return false })

	const want = "GET / HTTP/1.1\r\nAuthorization: Bearer a\r\n\r\n"
	if got := to.String(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
