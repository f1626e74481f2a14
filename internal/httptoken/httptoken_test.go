package httptoken

import "testing"

func TestOnlyHTTPTokensAreValid(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]bool{
		"X-Request-ID": true,
		"_a.b~1":       true,
		"":             false,
		"a b":          false,
		"a:":           false,
		"ä":            false,
		"a\n":          false,
		"a\x00":        false,
		"a\x7f":        false,
	} {
		t.Run(text, func(t *testing.T) {
			if IsValid(text) != want || IsValid([]byte(text)) != want {
				t.Errorf("IsValid(%q) is not %t", text, want)
			}
		})
	}
}
