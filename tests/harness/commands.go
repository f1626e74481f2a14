package harness

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

var codeBlock = regexp.MustCompile("(?ms)^ *```([^\n]*)\n(.*?)^ *```$")

// CommandBlocks returns the blocks of shell commands in a section of a Markdown file, or in the whole file if section
// is empty. Blocks with a language, such as yaml, contain no commands. A section must have some, or a test that runs
// them would check nothing.
func CommandBlocks(tb testing.TB, file, section string) []string {
	tb.Helper()
	raw, err := os.ReadFile(file)
	if err != nil {
		tb.Fatal(err)
	}

	text := string(raw)
	if section != "" {
		_, rest, found := strings.Cut(text, "\n## "+section+"\n")
		if !found {
			tb.Fatalf("%s has no section %q", file, section)
		}
		text, _, _ = strings.Cut(rest, "\n## ")
	}

	var blocks []string
	for _, match := range codeBlock.FindAllStringSubmatch(text, -1) {
		if match[1] == "" {
			blocks = append(blocks, match[2])
		}
	}

	if section != "" && len(blocks) == 0 {
		tb.Fatalf("the section %q of %s has no commands", section, file)
	}
	return blocks
}
