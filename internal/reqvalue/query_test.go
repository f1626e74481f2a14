package reqvalue

import "testing"

// As on most servers, + is a space, each valid escape is decoded once, and an invalid one stays as it is.
func TestParameterIsDecodedBesideInvalidEscapes(t *testing.T) {
	t.Parallel()
	for value, want := range map[string]string{
		"a+b%2B":   "a b+",
		"%41%zz%4": "A%zz%4",
		"%%41":     "%A",
		"%2541":    "%41",
		"%+1":      "% 1",
		"%":        "%",
	} {
		t.Run(value, func(t *testing.T) {
			if got := Parameter("?%61="+value, "a"); got != want { // %61 is "a"
				t.Errorf("%s: got %q, want %q", value, got, want)
			}
		})
	}
}
