package cli

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// docs/reference/cli.md has a row for each command, with its arguments and exactly its flags. The help fits a terminal.
func TestDocumentationAndHelp(t *testing.T) {
	t.Setenv("GATEWAY_ADMIN", "127.0.0.1:9901") // it is in the help
	page, err := os.ReadFile("../../docs/reference/cli.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile("(?m)^\\| `(gateway [^`]+)`").FindAllStringSubmatch(string(page), -1)

	// check visits a command and its subcommands, and removes their rows.
	var check func(cmd *cobra.Command)
	check = func(cmd *cobra.Command) {
		for line := range strings.Lines(cmd.Long + "\n" + cmd.Short + "\n" + cmd.UsageString()) {
			// Only a custom template could shorten cobra's last line; the package comment says why there is none.
			isCobras := strings.HasSuffix(line, "for more information about a command.\n")
			if len(strings.TrimSuffix(line, "\n")) > 80 && !isCobras {
				t.Errorf("%s: this line of the help has more than 80 columns: %s", cmd.CommandPath(), line)
			}
		}
		for _, sub := range cmd.Commands() {
			check(sub)
		}

		// Groups of commands have no row, and version is described in the text.
		if cmd.HasSubCommands() || cmd.Name() == "version" {
			return
		}
		use := cmd.Parent().CommandPath() + " " + cmd.Use
		i := slices.IndexFunc(rows, func(row []string) bool { return strings.HasPrefix(row[1]+" ", use+" ") })
		if i < 0 {
			t.Errorf("docs/reference/cli.md has no row for %s", use)
			return
		}
		if got, want := flagsIn(rows[i][1]), flagsIn(cmd.Flags().FlagUsages()); !slices.Equal(got, want) {
			t.Errorf("docs/reference/cli.md has the flags %v for %s, want %v", got, use, want)
		}
		rows = slices.Delete(rows, i, i+1)
	}

	// A row that is left after all commands were visited has no command.
	check(new(app).root())
	for _, row := range rows {
		t.Errorf("docs/reference/cli.md has a row for a command that does not exist: %s", row[1])
	}
}

// flagsIn returns the sorted flags in a text, except for the flags that the page describes once for all commands.
func flagsIn(text string) []string {
	flags := regexp.MustCompile(`--[a-z-]+`).FindAllString(text, -1)
	slices.Sort(flags)
	isCommon := func(flag string) bool { return flag == "--admin" || flag == "--json" }
	return slices.DeleteFunc(slices.Compact(flags), isCommon)
}
