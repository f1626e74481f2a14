// Package term colors text for terminals. Colors only repeat what the text says, so output without
// colors contains the same information.
package term

import (
	"io"
	"os"

	"github.com/mattn/go-isatty"

	"github.com/go-api-gateway-pro/gateway/internal/envvar"
)

// Style colors text. The zero value leaves text unchanged.
type Style struct{ colored bool }

// NewStyle returns the style for output to w. It only uses colors if w is a terminal, NO_COLOR is
// not set (no-color.org) and TERM is not "dumb".
func NewStyle(w io.Writer, lookupEnv func(name string) (string, bool)) Style {
	file, ok := w.(*os.File)
	if !ok || !isatty.IsTerminal(file.Fd()) {
		return Style{}
	}
	if value, _ := lookupEnv(envvar.NoColor); value != "" {
		return Style{}
	}

	kind, _ := lookupEnv("TERM")
	return Style{colored: kind != "dumb"}
}

// Bold highlights important text.
func (s Style) Bold(text string) string { return s.paint("1", text) }

// Dim is for secondary text.
func (s Style) Dim(text string) string { return s.paint("2", text) }

// Bad is for errors.
func (s Style) Bad(text string) string { return s.paint("1;31", text) }

// Good is for success and recovery.
func (s Style) Good(text string) string { return s.paint("32", text) }

// Warn is for warnings.
func (s Style) Warn(text string) string { return s.paint("33", text) }

// Link is for URLs and addresses.
func (s Style) Link(text string) string { return s.paint("36", text) }

func (s Style) paint(code, text string) string {
	if !s.colored || text == "" {
		return text
	}
	return "\x1b[" + code + "m" + text + "\x1b[0m"
}
