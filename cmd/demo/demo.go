package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/internal/term"
	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
)

const (
	clusterTimeout = time.Minute            // how long the nodes may take to find each other
	checkInterval  = 100 * time.Millisecond // how often waitForCluster polls a node
)

// demo is the running cluster. Only printf and the load balancer may be used concurrently.
type demo struct {
	opts    options
	env     func(name string) (value string, found bool)
	addrs   addresses
	log     io.Writer // shared by the nodes, which write whole lines from many goroutines
	logName string
	style   term.Style
	files   files
	client  http.Client

	stateDir string // the state directory of the nodes

	redis         *redisServer
	users, public *upstream
	members       []*member

	stopFlood func()   // stops the load from the flood command; does nothing if there is none
	closers   []func() // close runs them in reverse order

	outMu sync.Mutex // guards out
	out   io.Writer
}

// start starts Redis, the upstreams, the login service, the nodes and the load balancer, in that order. It returns when
// all nodes know each other, and have served a few customers. After an error, it stops whatever it has started.
func start(ctx context.Context, opts options, t terminal) (*demo, error) {
	d := &demo{
		opts:  opts,
		env:   t.lookupEnv,
		out:   t.out,
		style: term.NewStyle(t.out, t.lookupEnv),
		files: files{original: opts.config, dir: opts.dir},
	}
	d.stopFlood = func() {}

	if err := d.startParts(ctx, t.err); err != nil {
		d.close()
		return nil, err
	}
	return d, nil
}

func (d *demo) startParts(ctx context.Context, stderr io.Writer) (err error) {
	if _, err := os.Stat(d.opts.config); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot find %s: run the demo in the repository's root or choose a file with -config",
			d.opts.config)
	}

	d.addrs, err = d.opts.planAddresses()
	if err != nil {
		return err
	}
	if err := d.files.create(len(d.addrs.nodes)); err != nil {
		return err
	}
	if err := d.openLog(stderr); err != nil {
		return err
	}
	if err := d.createStateDir(); err != nil {
		return err
	}

	d.redis, err = startRedis(d.addrs.redis)
	if err != nil {
		return err
	}
	d.onClose(func() { _ = d.redis.stop() }) // it may be stopped already

	d.users, err = d.startUpstream("users", d.addrs.users...)
	if err != nil {
		return err
	}
	d.public, err = d.startUpstream("public", d.addrs.public)
	if err != nil {
		return err
	}

	login, err := serve(d.addrs.login, echoserver.NewLoginService(), d.log)
	if err != nil {
		return fmt.Errorf("cannot start the login service: %w", err)
	}
	d.onClose(login.close)

	if err := d.startNodes(ctx); err != nil {
		return err
	}
	if err := d.startLoadBalancer(); err != nil {
		return err
	}
	if err := d.sendCustomerTraffic(ctx); err != nil {
		return err
	}
	return d.startVisitors(ctx)
}

// createStateDir creates a directory that lasts as long as the demo. So a node that is killed finds its state again,
// but the next demo starts afresh, as its Redis does.
func (d *demo) createStateDir() error {
	dir, err := os.MkdirTemp(d.opts.dir, "state-")
	if err != nil {
		return fmt.Errorf("cannot create the state directory: %w", err)
	}
	d.onClose(func() { _ = os.RemoveAll(dir) })

	d.stateDir, err = filepath.Abs(dir)
	return err
}

func (d *demo) openLog(stderr io.Writer) error {
	if d.opts.verbose {
		d.log = stderr
		d.logName = "here, on standard error"
		return nil
	}

	f, err := os.Create(filepath.Join(d.opts.dir, "demo.log"))
	if err != nil {
		return fmt.Errorf("cannot create the log file: %w", err)
	}
	d.onClose(func() { _ = f.Close() })

	d.log = logFile{f}
	d.logName = f.Name()
	return nil
}

// logFile is a file that silently drops writes after it was closed. A gossip probe can still log shortly after its node
// has stopped.
type logFile struct{ *os.File }

func (l logFile) Write(line []byte) (int, error) {
	n, err := l.File.Write(line)
	if errors.Is(err, os.ErrClosed) {
		return len(line), nil
	}
	return n, err
}

func (d *demo) startUpstream(name string, addrs ...string) (*upstream, error) {
	u, err := startUpstream(name, addrs, d.log)
	if err != nil {
		return nil, err
	}
	d.onClose(u.close)
	return u, nil
}

// startNodes starts all nodes and waits until they are a cluster.
func (d *demo) startNodes(ctx context.Context) error {
	for i, addrs := range d.addrs.nodes {
		d.members = append(d.members, &member{number: i + 1, addrs: addrs})
	}
	d.onClose(d.stopNodes)

	for _, m := range d.members {
		if err := d.startNode(m); err != nil {
			return err
		}
	}
	return d.waitForCluster(ctx)
}

func (d *demo) startNode(m *member) error {
	opts := node.Options{
		Path:       d.files.path(m.number),
		Lookup:     d.environment(m),
		Log:        d.log,
		Version:    "demo",
		Middleware: middleware.NewSet(middleware.Handlers{"greet": greet}),
	}
	return m.start(opts, func(err error) {
		d.printf("%s node-%d by itself: %v", d.style.Bad("stopped"), m.number, err)
	})
}

// stopNodes stops all nodes at the same time.
func (d *demo) stopNodes() {
	var all sync.WaitGroup
	for _, m := range d.members {
		all.Go(func() { _ = m.stop(nil) }) // it may have stopped already
	}
	all.Wait()
	d.client.CloseIdleConnections()
}

// waitForCluster waits until every running node knows all running nodes and their configurations.
func (d *demo) waitForCluster(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, clusterTimeout,
		fmt.Errorf("the nodes did not find each other within %s, see %s", clusterTimeout, d.logName))
	defer cancel()

	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()

	for _, m := range d.running() {
		for {
			err := d.checkView(ctx, m)
			if err == nil {
				break
			}

			select {
			case <-ctx.Done():
				return fmt.Errorf("%w: %w", context.Cause(ctx), err)
			case <-ticker.C:
			}
		}
	}
	return nil
}

// checkView returns an error unless a node knows all running nodes and their configurations.
func (d *demo) checkView(ctx context.Context, m *member) error {
	view, err := d.fetchView(ctx, m)
	if err != nil {
		return err
	}
	if len(view.Members) != len(d.running()) || !hasAllConfigs(view) {
		return fmt.Errorf("node-%d knows %d nodes, or not all of their configurations", m.number, len(view.Members))
	}
	return nil
}

// running returns the nodes that are running.
func (d *demo) running() []*member {
	return slices.DeleteFunc(slices.Clone(d.members), func(m *member) bool { return !m.running() })
}

func (d *demo) startLoadBalancer() error {
	var nodes []string
	for _, addrs := range d.addrs.nodes {
		nodes = append(nodes, addrs.data)
	}

	balancer := newLoadBalancer(nodes)
	server, err := serve(d.addrs.gateway, balancer.handler(d.log), d.log)
	if err != nil {
		return fmt.Errorf("cannot start the load balancer: %w", err)
	}
	d.onClose(func() {
		server.close()
		balancer.transport.CloseIdleConnections()
	})
	return nil
}

// onClose registers a function for [demo.close] to call.
func (d *demo) onClose(f func()) { d.closers = append(d.closers, f) }

// close stops all parts, the last started first, and waits until they have stopped.
func (d *demo) close() {
	d.stopFlood()
	for _, f := range slices.Backward(d.closers) {
		f()
	}
	d.closers = nil
}

// printf writes one line. It may be called concurrently.
func (d *demo) printf(format string, args ...any) {
	d.outMu.Lock()
	defer d.outMu.Unlock()
	fmt.Fprintf(d.out, d.style.Dim(time.Now().Format("15:04:05"))+"  "+format+"\n", args...)
}
