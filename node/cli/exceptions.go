package cli

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/admin"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

func (a *app) blocksCommand() *cobra.Command {
	list := a.command("list", "List all blocks", apiFlags, func([]string) error {
		return a.show("/blocks", func(all []exceptions.Exception) []string {
			lines := []string{"USER\tCLAIM\tADDRESS\tUNTIL\tSET BY"}
			for _, block := range all {
				address, _ := block.Network.MarshalText() // never fails, and is empty for other blocks
				lines = append(lines, row(block.User, block.ClaimText(), string(address), block.Until, block.By))
			}
			return lines
		})
	})

	const short = "Block users, claims and addresses for a while"
	return group("blocks", short, a.addBlockCommand(), a.deleteBlockCommand(), list)
}

func (a *app) addBlockCommand() *cobra.Command {
	var caller blockedCaller
	var hold time.Duration
	const short = "Block a user, claim or address, and end its requests"
	cmd := a.command("add", short, apiFlags, func([]string) error {
		body := caller.fields()
		body["for_s"] = hold / time.Second
		return a.changeAndShow(http.MethodPost, "/blocks", body, describeException)
	})

	cmd.Flags().Var((*durationFlag)(&hold), "for", "how long the block lasts, at most 366d (required)")
	_ = cmd.MarkFlagRequired("for") // the flag exists
	return addCallerFlags(cmd, &caller)
}

func (a *app) deleteBlockCommand() *cobra.Command {
	var caller blockedCaller
	cmd := a.command("delete", "End a block", apiFlags, func([]string) error {
		body := caller.fields()
		return a.changeAndShow(http.MethodDelete, "/blocks", body, func(e exceptions.Exception) string {
			return "ended the block of " + e.Subject.String()
		})
	})

	return addCallerFlags(cmd, &caller)
}

// blockedCaller has the flags that name the caller of a block.
type blockedCaller struct {
	address string
	user    string
	claim   oneClaimFlag
}

// fields returns the caller as the body of a request to /blocks. It omits what is not set, because a node of an earlier
// release refuses fields that it does not know.
func (c *blockedCaller) fields() map[string]any {
	if c.claim.name != "" {
		return map[string]any{"claim": c.claim.name, "value": c.claim.value}
	}
	return map[string]any{"address": c.address, "user": c.user}
}

// oneClaimFlag is a flag with one NAME=VALUE. The name ends at the first equals sign.
type oneClaimFlag struct{ name, value string }

func (f *oneClaimFlag) String() string {
	return exceptions.Subject{Claim: f.name, Value: f.value}.ClaimText()
}

// Type returns the name of the value in the help.
func (*oneClaimFlag) Type() string { return "NAME=VALUE" }

// Set refuses a second claim, which could mean both claims or either.
func (f *oneClaimFlag) Set(pair string) error {
	name, value, _ := strings.Cut(pair, "=")
	switch {
	case f.name != "":
		return errors.New("must be given once; run the command for each claim")
	case name == "" || value == "":
		return errors.New("must be NAME=VALUE, such as org=acme")
	}

	*f = oneClaimFlag{name, value}
	return nil
}

// addCallerFlags adds the flags that name the caller of a block, and returns cmd.
func addCallerFlags(cmd *cobra.Command, caller *blockedCaller) *cobra.Command {
	cmd.Flags().StringVar(&caller.address, "address", "", "an `ADDRESS`, or a network such as 203.0.113.0/24")
	cmd.Flags().StringVar(&caller.user, "user", "", "a `USER`; the API key shop is the user key:shop")
	cmd.Flags().Var(&caller.claim, "claim", "everybody with this claim, also in a list")
	return requireOneFlag(cmd, "address", "user", "claim")
}

func describeException(e exceptions.Exception) string {
	return fmt.Sprintf("%s: %s", e.Subject, e.Terms)
}

func (a *app) setLimitCommand() *cobra.Command {
	var hold time.Duration
	var cmd *cobra.Command
	const short = "Override one caller's limit"
	cmd = a.command("set NAME KEY NUMBER", short, apiFlags, func(args []string) error {
		request := admin.OverrideRequest{Limit: args[0], Key: args[1], IsUnlimited: args[2] == "unlimited"}
		if !request.IsUnlimited {
			number, err := strconv.Atoi(args[2])
			if err != nil {
				return usageError("NUMBER: must be a whole number or unlimited, got %q", args[2])
			}
			if strings.HasPrefix(args[2], "+") {
				return usageError("NUMBER: must be the new total, not what is added to it, got %q", args[2])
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
A quota keeps its usage and goes on counting, so the bill stays right.

For a quota with per: lifetime, NUMBER is all that the caller has ever bought,
and the override has no end unless you give --for.`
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
