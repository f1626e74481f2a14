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
	"github.com/go-api-gateway-pro/gateway/internal/term"
)

// print prints the result of a command: value with --json, and otherwise the lines. Tabs in them separate columns.
func (a *app) print(value any, lines ...string) error {
	if a.isJSON {
		encoder := json.NewEncoder(a.stdout)
		encoder.SetIndent("", "  ")
		encoder.SetEscapeHTML(false)
		return encoder.Encode(value)
	}
	table := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	if _, err := fmt.Fprintln(table, strings.Join(lines, "\n")); err != nil {
		return err
	}
	return table.Flush()
}

// row returns a line of a table. An empty text or time is a dash, so that every line has the same number of columns.
func row(cells ...any) string {
	texts := make([]string, len(cells))
	for i, cell := range cells {
		if t, isTime := cell.(time.Time); !isTime {
			texts[i] = sanitize(fmt.Sprint(cell))
		} else if !t.IsZero() {
			texts[i] = t.Format(time.RFC3339)
		}
		texts[i] = cmp.Or(texts[i], "-")
	}
	return strings.Join(texts, "\t")
}

// reportTimeout bounds how long the process waits for a full pipe before it ends.
const reportTimeout = time.Second

// report prints the error of a command.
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

// printErrors prints the errors joined in err as compilers do: the position in the file, the message, and the line with
// a caret below the position. Secrets in the line are replaced.
func printErrors(w io.Writer, path string, err error, style term.Style) {
	errs := sortedErrors(err)
	for _, e := range errs {
		printError(w, path, e, style)
	}
	if len(errs) > 1 {
		fmt.Fprintln(w, style.Bold(pluralize(len(errs), "error")))
	}
}

// sortedErrors returns the errors joined in err in the order of the file. Errors without a position are first.
func sortedErrors(err error) []*check.FieldError {
	errs := check.Fields(err)
	slices.SortStableFunc(errs, func(a, b *check.FieldError) int { return cmp.Or(a.Line-b.Line, a.Column-b.Column) })
	return errs
}

func printError(w io.Writer, path string, p *check.FieldError, style term.Style) {
	if p.Line == 0 {
		fmt.Fprintln(w, style.Bad("error: ")+p.Error())
		return
	}
	column := max(p.Column, 1)
	fmt.Fprintln(w, style.Bold(fmt.Sprintf("%s:%d:%d: ", path, p.Line, column))+style.Bad("error: ")+p.Message())
	if p.Source == "" {
		return
	}
	source := sanitize(p.Source)
	indent := min(column-1, utf8.RuneCountInString(source))
	fmt.Fprintln(w, style.Dim(fmt.Sprintf("%5d | ", p.Line))+source)
	fmt.Fprintln(w, style.Dim("      | ")+strings.Repeat(" ", indent)+style.Good("^"))
}

// sanitize replaces control characters, which could change the terminal. A tab becomes one space, so that the caret is
// below the right character.
func sanitize(line string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\t':
			return ' '
		case r < ' ' || (0x7f <= r && r < 0xa0):
			return '�'
		}
		return r
	}, line)
}

func pluralize(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
