package cli

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// bucketState is the response of /limits/NAME.
type bucketState struct {
	Limit, Key, Plan    string
	Used                int
	Capacity, Remaining json.Number // empty if they are unlimited or unknown
	Unlimited           bool
	ResetS              time.Duration `json:"reset_s"`
	NeverResets         bool          `json:"never_resets"`
	Warning             string
	Override            *exceptions.Terms
	Block               *exceptions.Exception
}

// describeBucket returns the lines of a table that shows the usage of a bucket. If the response has a warning, it
// prints that to standard error.
func (a *app) describeBucket(b bucketState) []string {
	a.warn(b.Warning)

	capacity := b.Capacity.String()
	if b.Unlimited {
		capacity = "unlimited"
	}

	resetIn := (b.ResetS * time.Second).String()
	if b.NeverResets {
		resetIn = "never"
	}

	lines := []string{
		"LIMIT\tKEY\tUSED\tCAPACITY\tREMAINING\tRESET IN\tPLAN",
		row(b.Limit, b.Key, b.Used, capacity, b.Remaining, resetIn, b.Plan),
	}
	if b.Override != nil {
		lines = append(lines, "", row("override: "+b.Override.String()))
	}
	if b.Block != nil {
		lines = append(lines, "", row(describeException(*b.Block)))
	}
	return lines
}

// bucketPath returns the admin API path of the bucket that the arguments NAME [KEY] select: /limits/NAME?key=KEY.
func bucketPath(args []string) string {
	return "/limits/" + url.PathEscape(args[0]) + "?" + url.Values{"key": args[1:]}.Encode()
}

// bucketArgumentsHelp explains the arguments NAME [KEY]. It is appended to a command's short description to form the
// long one, so it begins with the period that the short one lacks.
const bucketArgumentsHelp = `.

NAME is the first column of gateway limits list; put it in quotes. KEY is the
user, address or value that is limited. The API key shop is the user key:shop.
In a limit by a claim, KEY is the claim's value; only show also takes key:shop.`

func (a *app) limitsCommand() *cobra.Command {
	return group("limits", "Look up the usage of limits, and change them for one caller",
		a.listCommand("list", "List all limits", "NAME\tOF\tKEY BY\tALLOWS", listLimits),
		a.showLimitCommand(),
		a.usageCommand(),
		a.historyCommand(),
		a.setLimitCommand(),
		a.unsetLimitCommand(),
		a.listOverridesCommand(),
		a.resetLimitCommand(),
	)
}

func (a *app) showLimitCommand() *cobra.Command {
	const short = "Show what a caller has used of a limit"
	cmd := a.command("show NAME [KEY]", short, apiFlags, func(args []string) error {
		return a.show(bucketPath(args), a.describeBucket)
	})

	cmd.Long = short + bucketArgumentsHelp
	return cmd
}

func (a *app) resetLimitCommand() *cobra.Command {
	var tokens uint
	var cmd *cobra.Command
	const short = "Refund what a caller has used, which lowers the bill"
	cmd = a.command("reset NAME [KEY]", short, apiFlags, func(args []string) error {
		if tokens == 0 && cmd.Flags().Changed("tokens") {
			return usageError("--tokens: must be positive, got 0; leave it out to refund everything")
		}

		var state bucketState
		response, err := a.call(http.MethodGet, bucketPath(args), nil, &state)
		if err != nil {
			return err
		}

		if state.Used > 0 {
			body := map[string]uint{"return": cmp.Or(tokens, uint(state.Used))}
			response, err = a.call(http.MethodPost, bucketPath(args), body, &state)
			if err != nil {
				return err
			}
		}

		return a.print(response, a.describeBucket(state)...)
	})

	cmd.Long = short + bucketArgumentsHelp + `

A refund cannot be undone. To give a caller more and still bill all of it, use
gateway limits set.`
	cmd.Flags().UintVar(&tokens, "tokens", 0, "refund only `N` tokens")
	return cmd
}

// listLimits returns all limits twice: as a value for --json, and as table rows. See [app.listCommand].
func listLimits(view *status.View) (_ any, rows []string) {
	all := []status.Limit{}
	add := func(owner string, limits ...status.Limit) {
		for i, l := range limits {
			about := l.About
			if l.Cost > 1 || l.IfJSON != "" {
				about += "; cost " + strconv.Itoa(l.Cost)
			}

			all = append(all, l)
			rows = append(rows, row(cmp.Or(l.Name, l.ID), owner, l.KeyBy, about+describeShadow(l.ShadowResult)))

			// The entries of a price list share their buckets, so list the buckets of plans after the last entry only.
			if slices.ContainsFunc(limits[i+1:], func(later status.Limit) bool { return later.ID == l.ID }) {
				continue
			}
			for _, plan := range slices.Sorted(maps.Keys(l.PlanIDs)) {
				rows = append(rows, row(l.PlanIDs[plan], owner, l.KeyBy, "this limit for the plan "+plan))
			}
		}
	}

	add("all routes", view.Global...)
	for _, plan := range view.Plans {
		add("plan "+plan.Plan, plan.Limits...)
	}
	for _, route := range view.Routes {
		add(route.Route, route.Limits...)
	}

	return all, rows
}

// describeShadow returns the text that follows the description of a shadow limit, or "" for another limit.
func describeShadow(result *limits.ShadowResult) string {
	if result == nil {
		return ""
	}

	text := "; shadow, would have rejected " + pluralize(int(result.Rejected), "request")
	if len(result.Callers) > 0 {
		text += " on the running nodes, lately of " + strings.Join(result.Callers, ", ")
	}
	return text
}

func (a *app) breakersCommand() *cobra.Command {
	override := func(name, state, short string) *cobra.Command {
		hold := 5 * time.Minute
		cmd := a.command(name+" BACKEND", short, apiFlags, func(args []string) error {
			body := map[string]any{"backend": args[0], "state": state, "for_s": hold / time.Second}
			return a.change(http.MethodPost, "/cluster/breakers", body, args[0]+" is "+state)
		})
		if state != "auto" {
			cmd.Flags().Var((*durationFlag)(&hold), "for", "how long the override lasts")
		}
		return cmd
	}

	const header = "BACKEND\tSTATE\tSINCE\tOPENED BY\tOVERRIDDEN UNTIL"
	return group("breakers", "List and override circuit breakers",
		a.listCommand("list", "List the breakers of all backends", header, listBreakers),
		override("open", "open", "Send no requests to a backend"),
		override("close", "closed", "Send requests to a backend even if it is failing"),
		override("auto", "auto", "End an override"),
	)
}

// listBreakers returns all breakers twice: as a value for --json, and as table rows. See [app.listCommand].
func listBreakers(view *status.View) (_ any, rows []string) {
	for _, b := range view.Breakers {
		var until time.Time
		if b.Override != nil {
			until = b.Override.Until
		}
		rows = append(rows, row(b.Backend, b.State, b.Since, strings.Join(b.By, ","), until))
	}
	return view.Breakers, rows
}

func (a *app) cacheCommand() *cobra.Command {
	var selection cache.Purge
	purge := a.command("purge", "Remove stored responses on all nodes", apiFlags, func([]string) error {
		return a.change(http.MethodPost, "/cache/purge", selection, "purged "+selection.String())
	})

	purge.Flags().StringVar(&selection.Path, "path", "", "responses for a `PATH` such as /items/*")
	purge.Flags().StringVar(&selection.Route, "route", "", "responses of a `ROUTE`")
	purge.Flags().StringArrayVar(&selection.Tags, "tag", nil, "responses with a `TAG`; can be repeated")
	purge.Flags().BoolVar(&selection.All, "all", false, "all responses")

	return group("cache", "Purge the cache", requireOneFlag(purge, "path", "route", "tag", "all"))
}

func (a *app) revokeCommand() *cobra.Command {
	const short = "Revoke one JWT or all of a user, and end requests in progress"
	return a.revocationCommand("revoke", short, http.MethodPost, "revoked ")
}

func (a *app) revocationsCommand() *cobra.Command {
	list := a.command("list", "List all revocations", apiFlags, func([]string) error {
		return a.show("/auth/revocations", func(all []revocation.Revocation) []string {
			lines := []string{"USER\tJTI\tREVOKED\tUNTIL"}
			for _, r := range all {
				lines = append(lines, row(r.User, r.TokenID, r.Before, r.Until))
			}
			return lines
		})
	})

	remove := a.revocationCommand("delete", "Accept revoked tokens again",
		http.MethodDelete, "deleted the revocation of ")

	return group("revocations", "List and delete revocations", list, remove)
}

// revocationCommand returns a command that adds or deletes a revocation, depending on the HTTP method. On success, the
// command prints done followed by what was revoked.
func (a *app) revocationCommand(name, short, method, done string) *cobra.Command {
	var r revocation.Revocation
	var exp float64
	cmd := a.command(name, short, apiFlags, func([]string) error {
		body := map[string]any{"user": r.User, "jti": r.TokenID, "exp": exp}
		return a.change(method, "/auth/revocations", body, done+r.Subject())
	})

	cmd.Flags().StringVar(&r.User, "user", "", "all tokens issued to a `USER` so far")
	cmd.Flags().StringVar(&r.TokenID, "jti", "", "the token with this `ID`")
	if method == http.MethodPost {
		cmd.Flags().Float64Var(&exp, "exp", 0, "the token's exp claim, in `SECONDS` or a smaller unit")
	}
	return requireOneFlag(cmd, "user", "jti")
}

// requireOneFlag makes cmd require exactly one of the named flags, and returns cmd.
func requireOneFlag(cmd *cobra.Command, names ...string) *cobra.Command {
	cmd.MarkFlagsOneRequired(names...)
	cmd.MarkFlagsMutuallyExclusive(names...)
	return cmd
}
