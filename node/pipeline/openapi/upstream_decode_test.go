package openapi

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestEverySavedFormOfADocumentIsDecoded(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"openapi: 3.1.0\ntitle: für/a\n", "{\n\"title\": \"für\\/a\"\n}\n"} {
		for form, saved := range testutil.SavedForms(text) {
			if got, err := decode([]byte(saved)); got["title"] != "für/a" || err != nil {
				t.Errorf("%q in %s: got %v and %v, want the title für/a", text, form, got, err)
			}
		}
	}
}

func TestDocumentInAnotherEncodingIsRefusedWithItsLine(t *testing.T) {
	t.Parallel()
	const want = "Windows-1252; save the file as UTF-8 (line 2)"
	for _, text := range []string{"openapi: 3.1.0\ntitle: f\xfcr\n", "{\n\"title\": \"f\xfcr\"\n}\n"} {
		if _, err := decode([]byte(text)); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%q: got %v, want an error that ends in %q", text, err, want)
		}
	}
}
