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

// Each request adds a line to the log, so there are few, and they end after a while.
const (
	visitorPause = 200 * time.Millisecond // between two requests of one visitor
	visitorTime  = 4 * time.Hour
)

// startVisitors keeps sending requests to the upstream "users", so that the chart of the cluster page shows the effect
// of each command. They bypass the load balancer, so that the user's own requests still reach the nodes in turn.
func (d *demo) startVisitors(ctx context.Context) error {
	if !d.opts.visitors {
		return nil
	}

	token, err := cli.Token{User: "visitor", TTL: visitorTime}.Sign(d.opts.config, d.environment(d.members[0]))
	if err != nil {
		return fmt.Errorf("cannot create a token: %w", err)
	}

	ctx, cancel := context.WithTimeout(ctx, visitorTime)
	var visitors sync.WaitGroup
	for i := range d.addrs.nodes {
		for _, path := range []string{"/api/users/1", "/api/teams/1"} {
			visitors.Go(func() { d.visit(ctx, i, path, token) })
		}
	}
	d.onClose(func() {
		cancel()
		visitors.Wait()
	})
	return nil
}

// visit sends requests to a node until ctx is done, the token is rejected, or the configuration lacks the route.
func (d *demo) visit(ctx context.Context, node int, path, token string) {
	for deadline.Sleep(ctx, visitorPause) {
		if d.users.isFlooded.Load() {
			continue // a flood compares two users, so stay out of it
		}

		status := d.getWithFailover(ctx, node, path, token)
		if status == http.StatusUnauthorized || status == http.StatusNotFound {
			return
		}
	}
}

// getWithFailover tries the next node if one was killed, as the load balancer does. It returns 0 if no node responds.
func (d *demo) getWithFailover(ctx context.Context, first int, path, token string) (status int) {
	nodes := d.addrs.nodes
	for i := range nodes {
		node := nodes[(first+i)%len(nodes)]
		if status, err := d.get(ctx, "http://"+node.data+path, token); err == nil {
			return status
		}
	}
	return 0
}
