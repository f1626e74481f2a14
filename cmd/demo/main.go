// Command demo runs a whole cluster in one process: gateway nodes behind a round-robin load balancer, the Redis that
// they share, and the two upstreams and the login service of the shipped configuration. Typed commands stop and start
// the parts. Each event in the cluster is printed as one line.
//
// The nodes run the same code as in production. Each reads its own copy of the configuration file and has its own ports
// and environment variables. If the original file changes, it is copied to all nodes. The kill command simulates a
// crash: the node aborts its requests, and does not tell the cluster that it leaves.
//
// The demo checks all ports before it starts anything, and names the flag for each one that is in use. If a node fails
// later, the others continue. The demo also continues after the end of standard input.
//
// This is the order in which the parts start:
//
//	            ┌▶ 4 node 1 ─┬▶ 3 upstreams users, public
//	5 gateway ──┼▶ 4 node 2 ─┤
//	            └▶ 4 node 3 ─┴▶ 2 redis          1 ports, log file
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // restore the default handler, so that a second Ctrl-C exits at once

	t := terminal{in: os.Stdin, out: os.Stdout, err: os.Stderr, lookupEnv: os.LookupEnv}
	os.Exit(run(ctx, os.Args[1:], t))
}

// terminal is the standard input, output and environment of the demo.
type terminal struct {
	in        io.Reader
	out, err  io.Writer
	lookupEnv func(name string) (value string, found bool)
}

// run runs the demo until ctx is canceled or the user types quit. It returns the exit code, which is 2 for invalid
// flags.
func run(ctx context.Context, args []string, t terminal) int {
	opts, err := parse(args, t.err)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		return 2
	}

	d, err := start(ctx, opts, t)
	if err != nil {
		if ctx.Err() != nil {
			return 0 // interrupted during startup, which is not a failure
		}
		for _, e := range check.Flatten(err) {
			fmt.Fprintln(t.err, e)
		}
		return 1
	}
	defer d.close()

	if err := d.printBanner(t.out); err != nil {
		fmt.Fprintln(t.err, err)
		return 1
	}

	d.printEvents(ctx)
	d.runCommands(ctx, t.in)
	return 0
}

// options are the flags.
type options struct {
	port, nodePort, adminPort, gossipPort, upstreamPort, redisPort int

	nodes    int
	config   string
	dir      string
	verbose  bool
	visitors bool
}

const (
	maxNodes = 9
	maxPort  = 65535
)

// parse parses and validates the flags. It also prints any errors to out.
func parse(args []string, out io.Writer) (options, error) {
	var o options
	flags := flag.NewFlagSet("demo", flag.ContinueOnError)
	flags.SetOutput(out)
	flags.IntVar(&o.port, "port", 8080, "`port` of the load balancer; for this and all others, 0 picks a free one")
	flags.IntVar(&o.nodePort, "node-port", 8081, "first `port` of the nodes")
	flags.IntVar(&o.adminPort, "admin-port", 9901, "first `port` of the nodes' admin ports")
	flags.IntVar(&o.gossipPort, "gossip-port", 7951, "first `port` of the nodes' gossip")
	flags.IntVar(&o.upstreamPort, "upstream-port", 9001,
		"first `port` of the upstreams' backends and the login service")
	flags.IntVar(&o.redisPort, "redis-port", 6390, "`port` of Redis")
	flags.IntVar(&o.nodes, "nodes", 3, "`number` of nodes, 1 to 9")
	flags.StringVar(&o.config, "config", "cmd/demo/config.yaml", "configuration `file` of all nodes")
	flags.StringVar(&o.dir, "dir", "bin/demo",
		"`directory` for the nodes' own files, the log and a token; one for each demo that runs")
	flags.BoolVar(&o.visitors, "visitors", true, "send a few requests each second, for the chart of the cluster page")
	flags.BoolVar(&o.verbose, "v", false, "write the nodes' logs to standard error, not to a file")

	if err := flags.Parse(args); err != nil {
		return options{}, err
	}

	err := o.check()
	if flags.NArg() > 0 {
		err = errors.Join(err, fmt.Errorf("cannot use argument %q: only flags are allowed", flags.Arg(0)))
	}
	if err != nil {
		fmt.Fprintln(out, err)
	}
	return o, err
}

// check returns an error for each flag that is out of range.
func (o options) check() error {
	var errs []error
	checkRange := func(name string, value, low, high int) {
		if value < low || value > high {
			errs = append(errs, fmt.Errorf("-%s: must be from %d to %d, got %d", name, low, high, value))
		}
	}

	checkRange("nodes", o.nodes, 1, maxNodes)
	checkRange("port", o.port, 0, maxPort)
	checkRange("node-port", o.nodePort, 0, maxPort-maxNodes)
	checkRange("admin-port", o.adminPort, 0, maxPort-maxNodes)
	checkRange("gossip-port", o.gossipPort, 0, maxPort-maxNodes)
	checkRange("upstream-port", o.upstreamPort, 0, maxPort-maxNodes)
	checkRange("redis-port", o.redisPort, 0, maxPort)

	return errors.Join(errs...)
}
