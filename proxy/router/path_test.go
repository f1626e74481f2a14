package router

import (
	"errors"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Escapes of unreserved characters are decoded, other escapes get upper case, and unsafe bytes are escaped. Slashes and
// dots stay as they are.
func TestCanonicalPath(t *testing.T) {
	t.Parallel()
	f := func(raw, want string) {
		t.Helper()
		t.Run(testutil.CaseName(raw), func(t *testing.T) {
			t.Helper()
			got, err := CanonicalPath([]byte(raw))
			if err != nil || got != want {
				t.Errorf("CanonicalPath(%q) = %q, %v, want %q", raw, got, err, want)
			}
		})
	}

	f("/", "/")
	f("/api/users/", "/api/users/")
	f("/%61dmin/%7Ex", "/admin/~x")
	f("/a%3bb%2c%25", "/a%3Bb%2C%25")
	f("/caf\xc3\xa9/{id}", "/caf%C3%A9/%7Bid%7D")
	f("/a;v=1/..x/x../...", "/a;v=1/..x/x../...")
	f("/x:y@z/*", "/x:y@z/*")
	f("//a/./b//", "//a/./b//")
	f("/group%2fproject%5cx%09%0a", "/group%2Fproject%5Cx%09%0A")
	f("/a\\b", "/a%5Cb")
}

// A path is rejected if it is malformed, or if some server could read a segment of it as "..".
func TestCanonicalPathErrors(t *testing.T) {
	t.Parallel()
	f := func(raw string) {
		t.Helper()
		t.Run(testutil.CaseName(raw), func(t *testing.T) {
			t.Helper()
			if got, err := CanonicalPath([]byte(raw)); !errors.Is(err, ErrBadPath) {
				t.Errorf("CanonicalPath(%q) = %q, %v, want ErrBadPath", raw, got, err)
			}
		})
	}

	// These do not begin with a slash.
	f("")
	f("*")
	f("admin")

	// These have "..", also escaped, before a ";", or between backslashes or escaped slashes.
	f("/x/../admin/x")
	f("/x/..")
	f("/x/%2e%2e/admin")
	f("/x/.%2E/admin")
	f("/x/..;/admin")
	f("/x%2f..%2fadmin")
	f("/x%5C%2e%2e/admin")
	f("/x\\..\\admin")
	f("/x/..%3B/admin")

	// These have a NUL, raw white space, an invalid escape, or a character that ends a path.
	f("/admin%00")
	f("/admin\x00")
	f("/a\nb")
	f("/a b")
	f("/a%")
	f("/a%4")
	f("/a%zz")
	f("/a?b")
	f("/a#b")
}

func TestCanonicalPathAllocatesOnlyTheResult(t *testing.T) {
	raw := []byte("/api/users/12345")
	if n := testing.AllocsPerRun(100, func() { _, _ = CanonicalPath(raw) }); n != 1 {
		t.Errorf("%v allocations, want 1", n)
	}
}

// A path is either rejected, or its canonical form is stable and has neither a ".." segment nor a dangerous character.
func FuzzCanonicalPath(f *testing.F) {
	for _, seed := range []string{"/", "/a/b", "/%2e%2e/x", "/a%41%2F", "//", "/..;/x", "/\xff{", "/%25%32%65"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		once, err := CanonicalPath(raw)
		if err != nil {
			if !errors.Is(err, ErrBadPath) || once != "" {
				t.Fatalf("%q: %q, %v", raw, once, err)
			}
			return
		}

		twice, err := CanonicalPath([]byte(once))
		if err != nil || twice != once {
			t.Fatalf("not idempotent: %q, then %q, %v", once, twice, err)
		}

		// The added slash makes a final ".." look like any other.
		for _, bad := range []string{"/../", "%2F../", "\\", "%00", "\n", " ", "?", "#"} {
			if strings.Contains(strings.TrimSuffix(once, "/")+"/", bad) {
				t.Fatalf("%q contains %q", once, bad)
			}
		}
	})
}

func BenchmarkCanonicalPath(b *testing.B) {
	raw := []byte("/api/users/12345/orders/67890")
	b.ReportAllocs()
	for b.Loop() {
		if _, err := CanonicalPath(raw); err != nil {
			b.Fatal(err)
		}
	}
}
