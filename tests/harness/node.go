package harness

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Node is a running gateway.
type Node struct {
	Addr  string           // data port, as host:port
	Admin string           // admin port, as host:port
	File  string           // path of the configuration file
	Token string           // sent to the admin port; empty: none
	Log   *testutil.Buffer // JSON lines

	Gateway  *node.Node // nil: it runs in a separate process
	*Process            // nil: it runs in the test process

	tb   testing.TB
	stop func() // nil: it never started
}

// Start runs a node in the test process. It returns when the node accepts connections. config is the text of its
// configuration file; env holds variables for it, each as NAME=value. The node has the version "test", and sees no
// other environment variables.
func Start(tb testing.TB, config string, env ...string) *Node {
	tb.Helper()
	return newNode(tb, config).start(node.Options{Lookup: lookup(env)})
}

// StartFile is like [Start] with a configuration file that exists already, such as one that several
// nodes share or that a stopped node has left.
func StartFile(tb testing.TB, path string, env ...string) *Node {
	tb.Helper()
	return newNodeWithFile(tb, path).start(node.Options{Lookup: lookup(env)})
}

// StartWithClock is like [Start], but the node reads the time from now.
func StartWithClock(tb testing.TB, config string, now func() time.Time, env ...string) *Node {
	tb.Helper()
	return newNode(tb, config).start(node.Options{Lookup: lookup(env), Now: now})
}

// StartWithDomainsAt is like [Start], but for the node, the domains of server.tls.acme lead to addr.
func StartWithDomainsAt(tb testing.TB, config, addr string) *Node {
	tb.Helper()
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	return StartWithOptions(tb, config, node.Options{DialDomain: dial})
}

// StartWithMiddleware is like [Start], with middleware that routes can name.
func StartWithMiddleware(tb testing.TB, config string, handlers middleware.Handlers, env ...string) *Node {
	tb.Helper()
	return StartWithOptions(tb, config, node.Options{Lookup: lookup(env), Middleware: middleware.NewSet(handlers)})
}

// StartWithOptions is like [Start] with further options.
func StartWithOptions(tb testing.TB, config string, options node.Options) *Node {
	tb.Helper()
	return newNode(tb, config).start(options)
}

// start runs the node in the test process.
func (n *Node) start(options node.Options) *Node {
	n.tb.Helper()
	options.Path = n.File
	options.Log = n.Log
	options.Version = "test"
	if options.Lookup == nil {
		options.Lookup = lookup(nil) // a REDIS_ADDR in the developer's shell must not reach the node
	}
	options.Lookup = WithStateBeside(n.File, options.Lookup)
	if options.Lag == nil {
		options.Lag = NoLag
	}

	gateway, err := node.New(options)
	if err != nil {
		n.tb.Fatalf("cannot start a node: %v", err)
	}
	n.Gateway = gateway
	n.Addr = gateway.Addr()
	n.Admin = gateway.AdminAddr()

	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan struct{})
	n.stop = func() {
		cancel()
		<-stopped
	}

	go func() {
		defer close(stopped)
		if err := gateway.Run(ctx); err != nil {
			n.tb.Errorf("node %s stopped with an error: %v", n.Addr, err)
		}
	}()
	return n
}

// newNode writes the configuration file and registers the node's cleanup.
func newNode(tb testing.TB, config string) *Node {
	tb.Helper()
	n := newNodeWithFile(tb, filepath.Join(tb.TempDir(), "config.yaml"))
	n.Replace(config)
	return n
}

// newNodeWithFile returns a node that has not started yet. It stops with the test, and a failed test prints its log.
func newNodeWithFile(tb testing.TB, path string) *Node {
	n := &Node{tb: tb, File: path, Log: new(testutil.Buffer)}
	tb.Cleanup(func() {
		if n.stop == nil {
			return
		}
		n.Stop()
		if tb.Failed() {
			logFailed(tb, "node "+n.Addr, n.Log)
		}
	})
	return n
}

// lookup replaces [os.LookupEnv] with a list of NAME=value.
func lookup(env []string) func(string) (string, bool) {
	return func(name string) (string, bool) {
		for _, variable := range env {
			if value, ok := strings.CutPrefix(variable, name+"="); ok {
				return value, true
			}
		}
		return "", false
	}
}

// WithStateBeside adds the default STATE_DIRECTORY of tests to an environment, see [StateDirectory].
func WithStateBeside(configPath string, environment strictyaml.Lookup) strictyaml.Lookup {
	return func(name string) (string, bool) {
		value, isSet := environment(name)
		if name == "STATE_DIRECTORY" && !isSet {
			return StateDirectory(configPath), true
		}
		return value, isSet
	}
}

// StateDirectory returns where a node keeps its state unless the test sets STATE_DIRECTORY. So a start with the same
// configuration file is a restart, and one with a new file is a new machine.
func StateDirectory(configPath string) string {
	return filepath.Join(filepath.Dir(configPath), "state")
}

// For returns a handle to the same node whose requests report their failures to tb. Subtests need it for a node that
// their parent has started, because only the parent may call its own Fatal.
func (n *Node) For(tb testing.TB) *Node {
	handle := *n
	handle.tb = tb
	return &handle
}

// Stop stops the node as a deployment does and waits until it has stopped. The node first writes its state and its
// unreported usage to Redis, and tells its peers that it leaves.
func (n *Node) Stop() { n.stop() }

// Replace replaces the configuration file atomically, as editors do. The node reloads by itself. It checks the file
// every 500 ms, so the change is not in effect when Replace returns.
func (n *Node) Replace(config string) {
	n.tb.Helper()
	next := n.File + ".next"
	if err := os.WriteFile(next, []byte(config), 0o600); err != nil {
		n.tb.Fatal(err)
	}
	if err := os.Rename(next, n.File); err != nil {
		n.tb.Fatal(err)
	}
}

// logFailed prints the end of a program's log.
func logFailed(tb testing.TB, program string, log *testutil.Buffer) {
	if tail := log.Tail(); tail != "" {
		tb.Logf("end of the log of %s:\n%s", program, tail)
	}
}

// NoLag is a [node.Options.Lag] with which each timeout counts against the upstream, however busy the machine is.
func NoLag(time.Duration) time.Duration { return 0 }
