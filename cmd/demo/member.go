package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
)

// member is one node of the demo, which may be stopped. It always uses the same ports. start and stop must not be
// called concurrently.
type member struct {
	number int
	addrs  nodeAddresses
	starts int

	mu      sync.Mutex
	cancel  context.CancelCauseFunc // nil until the first start
	stopped chan struct{}           // closed when Run has returned
}

// start starts the node. It calls failed if the node stops by itself.
func (m *member) start(opts node.Options, failed func(error)) error {
	if m.running() {
		return fmt.Errorf("node-%d is already running", m.number)
	}

	// A restarted node gets a new name, so that the cluster does not mistake it for the node that has failed.
	opts.Name = fmt.Sprintf("node-%d", m.number)
	m.starts++
	if m.starts > 1 {
		opts.Name += fmt.Sprintf(".%d", m.starts)
	}

	n, err := node.New(opts)
	if err != nil {
		return fmt.Errorf("cannot start node-%d: %w", m.number, err)
	}

	ctx, cancel := context.WithCancelCause(context.Background())
	stopped := make(chan struct{})

	m.mu.Lock()
	defer m.mu.Unlock()
	m.cancel = cancel
	m.stopped = stopped

	go func() {
		defer close(stopped)
		err := n.Run(ctx)
		if ctx.Err() == nil {
			failed(err)
		}
	}()
	return nil
}

// running reports whether the node is running. It may be called concurrently.
func (m *member) running() bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.stopped == nil {
		return false
	}
	select {
	case <-m.stopped:
		return false
	default:
		return true
	}
}

// stop stops the node and waits until it has stopped. A nil cause shuts it down gracefully, and [node.ErrCrash]
// simulates a crash.
func (m *member) stop(cause error) error {
	if !m.running() {
		return fmt.Errorf("node-%d is not running", m.number)
	}
	m.cancel(cause)
	<-m.stopped
	return nil
}

// environment returns a function like [os.LookupEnv] for one node. Variables that the demo does not set are inherited
// from the process. Some, such as REDIS_PASSWORD, are set to "", so that values meant for a real deployment are not
// inherited.
func (d *demo) environment(m *member) func(name string) (string, bool) {
	set := map[string]string{
		"GATEWAY_ENV":     "development",
		"GATEWAY_HOST":    loopback,
		"PORT":            port(m.addrs.data),
		"ADMIN_HOST":      loopback,
		"ADMIN_PORT":      port(m.addrs.admin),
		"TRUSTED_PROXIES": loopback,
		"DRAIN_DELAY_MS":  "0",
		"STATE_DIRECTORY": d.stateDir,
		"REDIS_ADDR":      d.redis.addr,
		"REDIS_PASSWORD":  "",
		"MIN_NODES":       "",
		"CLUSTER_BIND":    m.addrs.gossip,
		"CLUSTER_JOIN":    d.joinAddr(m),
		"USERS_UPSTREAM":  d.users.urls[0],
		"USERS_BACKEND_2": d.users.urls[1],
		"USERS_BACKEND_3": d.users.urls[2],
		"GRPC_UPSTREAM":   strings.Replace(d.users.urls[0], "http", "h2c", 1),
		"PUBLIC_UPSTREAM": d.public.urls[0],
		"LOGIN_UPSTREAM":  "http://" + d.addrs.login,
	}

	return func(name string) (string, bool) {
		if value, found := set[name]; found {
			return value, true
		}
		return d.env(name)
	}
}

// joinAddr returns the gossip address through which m joins the cluster. It prefers another node that is running. If
// there is none, it returns the address of the next node by number, which may start later, or "" if m is the only node.
func (d *demo) joinAddr(m *member) string {
	for _, other := range d.members {
		if other != m && other.running() {
			return other.addrs.gossip
		}
	}
	if next := d.members[m.number%len(d.members)]; next != m {
		return next.addrs.gossip
	}
	return ""
}

func port(addr string) string { return addr[strings.LastIndexByte(addr, ':')+1:] }

// hasAllConfigs reports whether the view has a configuration hash for every member.
func hasAllConfigs(v status.View) bool {
	return !slices.ContainsFunc(v.Members, func(m status.Member) bool { return m.Config.Hash == "" })
}

// maxView is the largest response of GET /cluster in bytes. Nine nodes need much less.
const maxView = 1 << 20

// fetchView returns a node's view of the cluster, from GET /cluster on its admin port. It may be called concurrently.
func (d *demo) fetchView(ctx context.Context, m *member) (status.View, error) {
	// The timeout is generous: the node waits up to a second for the other nodes' statuses, and the machine may be
	// busy.
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.addrs.admin+"/cluster", nil)
	if err != nil {
		return status.View{}, fmt.Errorf("cannot reach node-%d: %w", m.number, err)
	}
	token, _ := d.env("ADMIN_TOKEN") // without a token, everyone has read access
	req.Header.Set("Authorization", "Bearer "+token)

	resp, err := d.client.Do(req)
	if err != nil {
		return status.View{}, fmt.Errorf("cannot reach node-%d: %w", m.number, err)
	}
	defer resp.Body.Close()

	var view status.View
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxView)).Decode(&view); err != nil {
		return status.View{}, fmt.Errorf("cannot read the response of node-%d: %w", m.number, err)
	}
	return view, nil
}
