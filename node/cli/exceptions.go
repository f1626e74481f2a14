package cli

import (
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/admin"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

func (a *app) blocksCommand() *cobra.Command {
	list := a.command("list", "List all blocks", apiFlags, func([]string) error {
		return a.show("/blocks", func(all []exceptions.Exception) []string {
			lines := []string{"USER\tADDRESS\tUNTIL\tSET BY"}
			for _, block := range all {
				address, _ := block.Network.MarshalText() // never fails, and is empty for a user
				lines = append(lines, row(block.User, string(address), block.Until, block.By))
			}
			return lines
		})
	})

	return group("blocks", "Block users and addresses for a while", a.addBlockCommand(), a.deleteBlockCommand(), list)
}

func (a *app) addBlockCommand() *cobra.Command {
	var address, user string
	var hold time.Duration
	const short = "Block a user or an address, and end its requests in progress"
	cmd := a.command("add", short, apiFlags, func([]string) error {
		body := map[string]any{"address": address, "user": user, "for_s": hold / time.Second}
		return a.changeAndShow(http.MethodPost, "/blocks", body, describeException)
	})

	cmd.Flags().Var((*durationFlag)(&hold), "for", "how long the block lasts, at most 366d (required)")
	_ = cmd.MarkFlagRequired("for") // the flag exists
	return addCallerFlags(cmd, &address, &user)
}

func (a *app) deleteBlockCommand() *cobra.Command {
	var address, user string
	cmd := a.command("delete", "End a block", apiFlags, func([]string) error {
		body := map[string]any{"address": address, "user": user}
		return a.changeAndShow(http.MethodDelete, "/blocks", body, func(e exceptions.Exception) string {
			return "ended the block of " + e.Subject.String()
		})
	})

	return addCallerFlags(cmd, &address, &user)
}

// addCallerFlags adds the flags that name the caller of a block, and returns cmd.
func addCallerFlags(cmd *cobra.Command, address, user *string) *cobra.Command {
	cmd.Flags().StringVar(address, "address", "", "an `ADDRESS`, or a network such as 203.0.113.0/24")
	cmd.Flags().StringVar(user, "user", "", "a `USER`; the API key shop is the user key:shop")
	return requireOneFlag(cmd, "address", "user")
}

func describeException(e exceptions.Exception) string {
	return fmt.Sprintf("%s: %s", e.Subject, e.Terms)
}

func (a *app) setLimitCommand() *cobra.Command {
	var hold time.Duration
	var cmd *cobra.Command
	const short = "Override one caller's limit for a while"
	cmd = a.command("set NAME KEY NUMBER", short, apiFlags, func(args []string) error {
		request := admin.OverrideRequest{Limit: args[0], Key: args[1], IsUnlimited: args[2] == "unlimited"}
		if !request.IsUnlimited {
			number, err := strconv.Atoi(args[2])
			if err != nil {
				return usageError("NUMBER: must be a whole number or unlimited, got %q", args[2])
			}
			request.Number = &number
		}
		if cmd.Flags().Changed("for") {
			request.ForS = new(int(hold / time.Second))
		}

		return a.changeAndShow(http.MethodPost, "/overrides", request, describeException)
	})

	cmd.Long = short + bucketArgumentsHelp + `

NUMBER replaces the caller's rate, quota or concurrency, and can be unlimited.
0 admits nothing. Unlike a block, it leaves the caller's other routes open.
A quota keeps its usage and goes on counting, so the bill stays right.`
	cmd.Flags().Var((*durationFlag)(&hold), "for", "how long; a quota defaults to the rest of its period")
	return cmd
}

func (a *app) unsetLimitCommand() *cobra.Command {
	const short = "End an override"
	cmd := a.command("unset NAME KEY", short, apiFlags, func(args []string) error {
		body := map[string]any{"limit": args[0], "key": args[1]}
		return a.changeAndShow(http.MethodDelete, "/overrides", body, func(e exceptions.Exception) string {
			return "ended the override of " + e.Subject.String()
		})
	})

	cmd.Long = short + bucketArgumentsHelp
	return cmd
}

func (a *app) listOverridesCommand() *cobra.Command {
	return a.command("overrides", "List the overrides from limits set", apiFlags, func([]string) error {
		return a.show("/overrides", func(all []limits.Override) []string {
			lines := []string{"LIMIT\tKEY\tNUMBER\tUNTIL\tSET BY\tSTATE"}
			for _, override := range all {
				number := "unlimited"
				if override.Number != nil {
					number = strconv.Itoa(*override.Number)
				}

				state := "in effect"
				if override.IsUnused {
					state = "unused, because the limit has changed or is gone"
				}
				lines = append(lines, row(override.Limit, override.Key, number, override.Until, override.By, state))
			}
			return lines
		})
	})
}
