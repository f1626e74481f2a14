package results

import (
	"strings"
	"testing"
)

func TestReportWritesMarkdownAndCopiesItToProgress(t *testing.T) {
	var progress strings.Builder
	report := Report{Progress: &progress}

	report.AddParagraph("# Title")
	report.AddParagraph("%d nodes.\n", 3) // a final newline adds no empty line
	report.BeginTable("name", AlignRight("value"))
	report.AddRow("a|b", "1") // the bar must be escaped
	report.AddRow("", "2")
	report.AddParagraph("The end.")

	const want = `# Title

3 nodes.

| name | value |
|---|--:|
| a\|b | 1 |
|  | 2 |

The end.
`
	if got := report.String(); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	if got := progress.String(); got != want {
		t.Errorf("got this progress:\n%s\nwant:\n%s", got, want)
	}
}
