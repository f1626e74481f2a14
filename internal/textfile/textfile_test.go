package textfile

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestEverySavedFormGivesTheSameText(t *testing.T) {
	t.Parallel()
	const want = "für\n\n😀\n"

	for name, saved := range testutil.SavedForms(want) {
		if got, err := Text([]byte(saved)); string(got) != want || err != nil {
			t.Errorf("%s: got %q and %v, want %q", name, got, err, want)
		}
	}
}

func TestBinaryDataIsNotChanged(t *testing.T) {
	t.Parallel()
	const key = "\x80\x00\r\n\xff\xfe\r"

	if got := Decode([]byte(key)); string(got) != key {
		t.Errorf("got %q, want %q", got, key)
	}
}

func TestOtherEncodingIsRefusedWithItsLine(t *testing.T) {
	t.Parallel()
	for data, want := range map[string]string{
		"a\r\nb\r# f\xfcr\n": "Windows-1252; save the file as UTF-8 (line 3)",
		"a\nb\x00:\x00":      "UTF-16 without a byte order mark; save the file as UTF-8 (line 2)",
	} {
		if _, err := Text([]byte(data)); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%q: got %v, want an error that ends in %q", data, err, want)
		}
	}
}

func TestLargeFileIsRefused(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "large")
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, MaxBytes+1)); err != nil {
		t.Fatal(err)
	}

	if _, err := Read(path); !errors.Is(err, errTooLarge) {
		t.Errorf("got %v, want %v", err, errTooLarge)
	}
}

func TestUTF16WithAnAppendedLineInUTF8IsRefused(t *testing.T) {
	t.Parallel()
	const want = "UTF-16 that ends in another one; save the file as UTF-8 (line 2)"

	for _, form := range []string{"UTF-16 LE and CRLF", "UTF-16 BE"} {
		for _, appended := range []string{"odd: 1\n", "even: 1\n", "crlf: 12\r\n"} {
			data := []byte(testutil.SavedForms("a: 1\n# comment")[form] + appended)
			path := filepath.Join(t.TempDir(), "mixed")
			if err := os.WriteFile(path, data, 0o600); err != nil {
				t.Fatal(err)
			}

			_, readErr := Read(path)
			_, textErr := Text(data)

			for _, err := range []error{readErr, textErr} {
				if err == nil || !strings.HasSuffix(err.Error(), want) {
					t.Errorf("%s and %q: got %v, want an error that ends in %q", form, appended, err, want)
				}
			}
		}
	}
}
