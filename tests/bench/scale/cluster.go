//go:build linux

package main

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// size is what a measurement varies.
type size struct {
	nodes, routes, users, idle int

	rate      float64 // requests per second, on all nodes together
	userLimit int     // see [benchenv.Env.EverythingOn]
	// chooseUser returns the user of the next request to a node. nil: round robin.
	chooseUser func(node int) int
}

const (
	defaultRate   = 3000
	defaultRoutes = 10
	defaultUsers  = 10

	warmUpRequests = 40 * calmUsers // until their leases no longer grow

	// statusTime is how long nodes exchange their status after GET /cluster, which the harness polls at startup.
	statusTime = 12 * time.Second
)

// cluster is the nodes of a measurement, and the requests to them.
type cluster struct {
	tb     testing.TB
	env    *benchenv.Env
	size   size
	nodes  []*benchenv.Proxy
	tokens []string // one for each user
	next   int      // number of the next request
}

// startCluster returns when all nodes see each other and use Redis.
func startCluster(tb testing.TB, env *benchenv.Env, s size) *cluster {
	c := &cluster{tb: tb, env: env, size: s}
	if err := env.Redis.Client.FlushAll(tb.Context()).Err(); err != nil {
		tb.Fatal(err)
	}
	for i := range s.users {
		c.tokens = append(c.tokens, harness.Token(tb, fmt.Sprintf("user-%d", i)))
	}
	c.nodes = env.StartCluster(s.nodes, "", env.EverythingOn(s.routes, s.userLimit))
	for _, n := range c.nodes {
		harness.WaitForRedis(tb, n.Node)
		n.Node.Metrics() // the measured memory includes a scrape
	}
	if s.nodes > 1 && !*quick {
		time.Sleep(statusTime)
	}
	return c
}

func (c *cluster) stop() {
	for _, n := range c.nodes {
		n.Kill()
	}
}

// load returns a load on all nodes. It cycles through routes and users, and continues where the last load ended.
func (c *cluster) load() benchenv.Load {
	var addrs []string
	for _, n := range c.nodes {
		addrs = append(addrs, n.Addr)
	}
	var request []byte
	return benchenv.Load{Addrs: addrs, Request: func(node int) []byte {
		user := c.next % c.size.users
		if c.size.chooseUser != nil {
			user = c.size.chooseUser(node)
		}
		request = fmt.Appendf(request[:0], "GET /route/%d/x HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer %s\r\n\r\n",
			c.next%c.size.routes, c.tokens[user])
		c.next++
		return request
	}}
}

// warmUp sends at least one request for each user and each route, at full speed.
func (c *cluster) warmUp() {
	load := c.load()
	load.Requests = max(c.size.users, c.size.routes)
	if !*quick {
		load.Requests = max(load.Requests, warmUpRequests)
	}
	load.Run(c.tb)
}

// cpu returns the processor time that all nodes have used.
func (c *cluster) cpu() (sum time.Duration) {
	for _, n := range c.nodes {
		sum += n.CPU()
	}
	return sum
}

// mib returns the mean memory of a node.
func (c *cluster) mib() (mean float64) {
	for _, n := range c.nodes {
		mean += n.MiB() / float64(len(c.nodes))
	}
	return mean
}
