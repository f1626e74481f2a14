package main

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/node/cli"
)

// visitorPause is the time between two requests to one node. Each request adds a line to the log, so there are few.
const visitorPause = 200 * time.Millisecond

// startVisitors keeps sending requests to the upstream "users", so that the chart of the cluster page shows the effect
// of each command. They bypass the load balancer, so that the user's own requests still reach the nodes in turn.
func (d *demo) startVisitors(ctx context.Context) error {
	if !d.opts.visitors {
		return nil
	}

	token, err := cli.Token{User: "visitor", TTL: 24 * time.Hour}.Sign(d.opts.config, d.environment(d.members[0]))
	if err != nil {
		return fmt.Errorf("cannot create a token: %w", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	var visitors sync.WaitGroup
	for _, node := range d.addrs.nodes {
		visitors.Go(func() { d.visit(ctx, "http://"+node.data+"/api/users/1", token) })
	}
	d.onClose(func() {
		cancel()
		visitors.Wait()
	})
	return nil
}

// visit requests a URL until ctx is canceled, the token has expired, or the configuration lacks the route.
func (d *demo) visit(ctx context.Context, url, token string) {
	for deadline.Sleep(ctx, visitorPause) {
		if d.users.isSlow.Load() {
			continue // a flood compares two users, so stay out of it
		}

		status, _ := d.get(ctx, url, token) // fails while the node is killed
		if status == http.StatusUnauthorized || status == http.StatusNotFound {
			return
		}
	}
}
