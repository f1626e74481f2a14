package term

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The tests in node/cli check the output on a terminal.
func TestFilesAndBuffersGetNoColors(t *testing.T) {
	t.Parallel()
	none := func(string) (string, bool) { return "", false }
	file, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	for name, s := range map[string]Style{
		"file":   NewStyle(file, none),
		"buffer": NewStyle(&strings.Builder{}, none),
		"zero":   {},
	} {
		t.Run(name, func(t *testing.T) {
			if got := s.Bad("x") + s.Good("y"); got != "xy" {
				t.Errorf("%s: got %q, want no colors", name, got)
			}
		})
	}

	if got := (Style{colored: true}).Bad(""); got != "" {
		t.Errorf("colored empty text is %q, want it empty", got)
	}
	if got, want := (Style{colored: true}).Bad("x"), "\x1b[1;31mx\x1b[0m"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
