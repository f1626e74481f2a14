package openapi

import (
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
