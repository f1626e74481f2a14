package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/node/admin"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

// historyFlags are the flags of `gateway limits history`.
type historyFlags struct {
	limits.HistoryQuery

	isCSV bool
}

func (a *app) historyCommand() *cobra.Command {
	var flags historyFlags
	const short = "List what callers have used of a quota, by day and route"
	cmd := a.command("history NAME [KEY]", short, apiFlags, func(args []string) error {
		return a.listHistory(args, flags)
	})

	cmd.Long = short + `.

NAME is a quota with history_days, and KEY is one of its callers. A DAY looks
like 2026-11-30. The rows are summed over what --by leaves out.`
	cmd.Example = `  gateway limits history calls acme --by day
  gateway limits history calls --period previous --csv`

	cmd.Flags().StringVar(&flags.From, "from", "", "the first `DAY` (default: the start of the period)")
	cmd.Flags().StringVar(&flags.To, "to", "", "the last `DAY` (default: today)")
	cmd.Flags().StringVar(&flags.Period, "period", "", "all days of a `PERIOD`, such as previous")
	cmd.Flags().StringVar(&flags.By, "by", "day,route,split", "the `COLUMNS`")
	cmd.Flags().BoolVar(&flags.isCSV, "csv", false, "print CSV")
	cmd.MarkFlagsMutuallyExclusive("csv", "json")

	// An empty value is probably a shell variable that is not set. An empty key would list all customers.
	cmd.PreRunE = func(_ *cobra.Command, args []string) error {
		for _, name := range []string{"from", "to", "period", "by"} {
			if flag := cmd.Flags().Lookup(name); flag.Changed && flag.Value.String() == "" {
				return usageError("--%s must not be empty", name)
			}
		}
		if len(args) > 1 && args[1] == "" {
			return usageError("KEY must not be empty; for all callers, leave it out")
		}
		return nil
	}
	return cmd
}

// listHistory prints rows of a history. args are the name of the quota and, optionally, the key.
func (a *app) listHistory(args []string, flags historyFlags) error {
	query := url.Values{"key": args[1:], "from": {flags.From}, "to": {flags.To}, "by": {flags.By}}
	query.Set("period", flags.Period)

	var history limits.History
	path := "/limits/" + url.PathEscape(args[0]) + "/history?" + query.Encode()
	response, err := a.call(http.MethodGet, path, nil, &history)
	if err != nil {
		return err
	}

	a.warn(history.Warning)
	if err := a.printHistory(&history, response, flags.isCSV); err != nil {
		return err
	}

	if history.Warning != "" {
		return exitError{code: exitPartial} // see listUsage
	}
	return nil
}

// printHistory is like [app.printUsage].
func (a *app) printHistory(history *limits.History, response json.RawMessage, isCSV bool) error {
	if a.isJSON {
		return a.print(response)
	}

	days := printable.Text(history.From + " to " + history.To)
	if history.Provisional {
		days += " (provisional)"
	}
	fmt.Fprintln(a.stderr, days+": "+pluralize(len(history.Rows), "row"))
	fmt.Fprintln(a.stderr, "counting since", history.CountingSince.Format(time.RFC3339))
	if isCSV {
		return admin.WriteHistoryCSV(a.stdout, slices.Values(history.Rows))
	}

	lines := []string{"KEY\tDAY\tROUTE\tSPLIT\tUSED"}
	for _, r := range history.Rows {
		lines = append(lines, row(r.Key, r.Day, r.Route, r.Split, r.Used))
	}
	return a.print(response, lines...)
}
