package check

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestErrorsNameTheSetting(t *testing.T) {
	t.Parallel()
	f := func(err error, want string) {
		t.Helper()
		t.Run(testutil.CaseName(err), func(t *testing.T) {
			t.Helper()
			if got := fmt.Sprint(err); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}

	// The arguments are the name of the setting, its value, and what is allowed.
	f(Between("a", 1, 1, 2), "<nil>")
	f(Between("a", 2, 1, 2), "<nil>")
	f(Between("a", 1_000_000, 1, 2_000), "a: must be between 1 and 2000, got 1000000")
	f(Between("a", -0.5, 0, 1), "a: must be between 0 and 1, got -0.5")
	f(Between("a", math.NaN(), 0, 1), "a: must be between 0 and 1, got NaN")

	f(OneOf("a", "x", "x", "y"), "<nil>")
	f(OneOf("a", "z", "x", "y"), `a: must be one of x, y, got "z"`)

	// Section puts its name before the path of each error, however they are joined.
	f(Section("a", nil), "<nil>")
	f(Section("a", errors.Join(OneOf("b", "z", "x"), errors.Join(Between("c", 1, 2, 3)))),
		"a.b: must be one of x, got \"z\"\na.c: must be between 2 and 3, got 1")
}

// The path and the text of an error stay apart even if both contain ": ".
func TestFieldsKeepPathTextAndCause(t *testing.T) {
	t.Parallel()
	shared := Errorf("claims.a: b", "must be: short")
	cause := errors.New("cannot read: no file")

	err := Section("s", errors.Join(shared, Section("file", cause), cause))

	type field struct{ path, text string }
	var got []field
	for _, e := range Fields(err) {
		got = append(got, field{e.Path, e.Text})
	}
	want := []field{
		{"s.claims.a: b", "must be: short"},
		{"s.file", "cannot read: no file"},
		{"s", "cannot read: no file"}, // an error without a path gets only that of its section
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if !errors.Is(err, cause) {
		t.Errorf("%v has lost its cause", err)
	}
	// Section works on a copy, so an error can be used in several sections.
	if got := shared.Error(); got != "claims.a: b: must be: short" {
		t.Errorf("Section has changed its argument to %q", got)
	}
}
