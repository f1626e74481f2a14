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
