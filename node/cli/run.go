package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
)

func (a *app) runCommand() *cobra.Command {
	return a.command("run [FILE]", "Run a node until SIGINT or SIGTERM", configFlag, a.serveFile)
}

func (a *app) serveFile([]string) error {
	return a.withFirstSteps(a.serve(node.Options{Path: a.config}))
}

// proxyConfig is the template for the configuration of `gateway proxy`. Built-in endpoints such as /health are off, so
// that every path is forwarded to the upstream. It has no admin port and joins no cluster, whatever the environment
// says, so that several proxies can run side by side.
const proxyConfig = `server:
  host: %q
  port: %d
  drain_delay_ms: 0
  builtin: off
admin: off
redis: off
cluster: off
routes: [{path: "/*", upstream: %q%s}]
`

func (a *app) proxyCommand() *cobra.Command {
	var to, host, rate string
	var port uint16
	const short = "Forward all requests to one upstream, without a file"
	cmd := a.command("proxy", short, noSharedFlags, func([]string) error {
		limit, err := parseRate(rate)
		if err != nil {
			return err
		}
		text := fmt.Appendf(nil, proxyConfig, host, port, to, limit)

		// The user has not written this configuration, so report its errors in terms of the flags.
		_, err = config.LoadContents(file.Contents{Text: text}, nil)
		if invalid, ok := errors.AsType[*check.FieldError](err); ok {
			keysToFlags := strings.NewReplacer(
				"server.host", "--host",
				"routes[0].upstream", "--to",
				"routes[0].rate_limit.", "--",
			)
			return usageError("%s", keysToFlags.Replace(invalid.Message()))
		}

		return a.serve(node.Options{Text: text})
	})

	cmd.Example = "  gateway proxy --to http://127.0.0.1:3000 --rate 100/s"
	cmd.Flags().StringVar(&to, "to", "", "the `URL` of the upstream")
	cmd.Flags().StringVar(&host, "host", "0.0.0.0", "the `ADDRESS` to listen on")
	cmd.Flags().Uint16Var(&port, "port", 8080, "the `PORT` to listen on")
	cmd.Flags().StringVar(&rate, "rate", "", "limit each client address to `N/UNIT`: s, m, h or d")
	_ = cmd.MarkFlagRequired("to") // only fails for an unknown flag
	return cmd
}

// parseRate turns a rate such as 100/s into the rate_limit setting for the route in proxyConfig, with a leading comma.
// It returns "" for an empty rate.
func parseRate(rate string) (string, error) {
	if rate == "" {
		return "", nil
	}

	number, unit, _ := strings.Cut(rate, "/")
	per := map[string]string{"s": "second", "m": "minute", "h": "hour", "d": "day"}[unit]
	n, err := strconv.Atoi(number)
	if err != nil || n < 1 || per == "" {
		return "", usageError("--rate: must be a positive number per s, m, h or d, such as 100/s, got %q", rate)
	}

	return fmt.Sprintf(", rate_limit: {key_by: ip, rate: %d, per: %s}", n, per), nil
}

// serve runs a node until SIGINT or SIGTERM. SIGHUP and `gateway reload` reload the configuration.
func (a *app) serve(options node.Options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	signal.Ignore(syscall.SIGPIPE) // keep running if the program that reads the log exits
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)

	setMemoryLimit(&options)
	options.Version = a.program.Version
	options.Commit = a.program.commit()
	options.Middleware = a.program.Middleware
	n, err := node.New(options)
	if err != nil {
		return err
	}

	go func() {
		for range hangups {
			_ = n.Reload() // logged by the node
		}
	}()

	if socket := os.Getenv(reloadSocket); socket != "" {
		listener, err := listenForReloads(socket)
		if err != nil {
			// The node holds resources that only Run releases. So cancel ctx and call Run, which then shuts down at
			// once.
			stop()
			return errors.Join(err, n.Run(ctx))
		}
		defer listener.Close()
		go serveReloads(listener, options.Path, n.Reload)
	}

	notifyReady()
	return n.Run(ctx)
}
