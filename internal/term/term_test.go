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
	noVariables := func(string) (string, bool) { return "", false }
	file, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	for name, style := range map[string]Style{
		"file":   NewStyle(file, noVariables),
		"buffer": NewStyle(&strings.Builder{}, noVariables),
		"zero":   {},
	} {
		t.Run(name, func(t *testing.T) {
			if got := style.Bad("x") + style.Good("y"); got != "xy" {
				t.Errorf("%s: got %q, want no colors", name, got)
			}
		})
	}
}

func TestColoredStyleWrapsOnlyNonEmptyText(t *testing.T) {
	t.Parallel()
	style := Style{colored: true}

	if got := style.Bad(""); got != "" {
		t.Errorf("colored empty text is %q, want it empty", got)
	}
	if got, want := style.Bad("x"), "\x1b[1;31mx\x1b[0m"; got != want { // bold red, and a reset
		t.Errorf("got %q, want %q", got, want)
	}
}
