package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/internal/term"
)

// print prints the result of a command. With --json it prints value, and otherwise the lines, in which tabs separate
// columns.
func (a *app) print(value any, lines ...string) error {
	if a.isJSON {
		encoder := json.NewEncoder(a.stdout)
		encoder.SetIndent("", "  ")
		encoder.SetEscapeHTML(false)
		return encoder.Encode(value)
	}

	table := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	if _, err := fmt.Fprintln(table, printable.Lines(strings.Join(lines, "\n"))); err != nil {
		return err
	}
	return table.Flush()
}

// row returns a line of a table. An empty string or a zero time becomes a dash, so that every line has the same number
// of columns.
func row(cells ...any) string {
	texts := make([]string, len(cells))
	for i, cell := range cells {
		var text string
		switch cell := cell.(type) {
		case time.Time:
			if !cell.IsZero() {
				text = cell.Format(time.RFC3339)
			}
		default:
			text = printable.Text(fmt.Sprint(cell))
		}
		texts[i] = cmp.Or(text, "-")
	}
	return strings.Join(texts, "\t")
}

// reportTimeout is how long [app.report] waits for an error to be written.
const reportTimeout = time.Second

// report prints the error of a command to standard error. If that is a pipe that nobody reads, the write can block
// forever, so report gives up after reportTimeout and lets the process exit.
func (a *app) report(err error) {
	printed := make(chan struct{})
	go func() {
		defer close(printed)
		printErrors(a.stderr, a.config, err, term.NewStyle(a.stderr, os.LookupEnv))
	}()

	select {
	case <-printed:
	case <-time.After(reportTimeout):
	}
}

// printErrors prints the errors joined in err as compilers do: the position in the file, the message, and the source
// line with a caret below the position. Secrets in the source line are masked.
func printErrors(w io.Writer, path string, err error, style term.Style) {
	errs := sortedErrors(err)
	for _, e := range errs {
		printError(w, path, e, style)
	}
	if len(errs) > 1 {
		fmt.Fprintln(w, style.Bold(pluralize(len(errs), "error")))
	}
}

// sortedErrors returns the errors joined in err, sorted by their position in the file. Errors without one come first.
func sortedErrors(err error) []*check.FieldError {
	errs := check.Fields(err)
	slices.SortStableFunc(errs, func(a, b *check.FieldError) int { return cmp.Or(a.Line-b.Line, a.Column-b.Column) })
	return errs
}

func printError(w io.Writer, path string, e *check.FieldError, style term.Style) {
	if e.Line == 0 {
		fmt.Fprintln(w, style.Bad("error: ")+printable.Lines(e.Error()))
		return
	}

	column := max(e.Column, 1)
	position := fmt.Sprintf("%s:%d:%d: ", path, e.Line, column)
	fmt.Fprintln(w, style.Bold(position)+style.Bad("error: ")+printable.Lines(e.Message()))
	if e.Source == "" {
		return
	}

	// A tab becomes one space, so that the caret stays below the right character.
	source := printable.Text(strings.ReplaceAll(e.Source, "\t", " "))
	indent := min(column-1, utf8.RuneCountInString(source))
	fmt.Fprintln(w, style.Dim(fmt.Sprintf("%5d | ", e.Line))+source)
	fmt.Fprintln(w, style.Dim("      | ")+strings.Repeat(" ", indent)+style.Good("^"))
}

func pluralize(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
