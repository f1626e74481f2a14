package harness

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// A block with a language, such as yaml, has no commands. The section "" is the whole page.
func TestCommandBlocks(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "page.md")
	text := "# Page\n```\none\n```\n" +
		"## Setup\n```yaml\nkey: value\n```\nText\n   ```\n   two\n   three\n   ```\n" +
		"## Use\n```\nfour\n```\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	for section, want := range map[string][]string{
		"":      {"one\n", "   two\n   three\n", "four\n"},
		"Setup": {"   two\n   three\n"},
	} {
		if got := CommandBlocks(t, file, section); !slices.Equal(got, want) {
			t.Errorf("section %q has the commands %q, want %q", section, got, want)
		}
	}
}
