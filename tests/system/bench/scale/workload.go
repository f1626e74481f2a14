//go:build linux

package main

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

// size is what a measurement varies.
type size struct {
	nodes, routes, users, idle int

	rate      float64 // requests per second, on all nodes together
	userLimit int     // see [benchenv.Env.EverythingOn]
	quota     string  // the keys of a quota that all users have; empty: none
	binary    string  // another build of the gateway; empty: this one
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

// workload is the requests of a measurement, and the cluster that serves them.
type workload struct {
	cluster *benchenv.Cluster
	size    size
	tokens  []string // one for each user
	next    int      // number of the next request
}

// startWorkload starts a new cluster. It returns when all nodes see each other and use Redis.
func startWorkload(tb testing.TB, env *benchenv.Env, s size) *workload {
	if err := env.Redis.Client.FlushAll(tb.Context()).Err(); err != nil {
		tb.Fatal(err)
	}

	w := &workload{size: s}
	for i := range s.users {
		w.tokens = append(w.tokens, harness.Token(tb, fmt.Sprintf("user-%d", i)))
	}

	config := env.EverythingOn(s.routes, s.userLimit)
	if s.quota != "" {
		config.Sections += "\nplans: {default: {" + s.quota + "}}"
	}

	w.cluster = env.StartCluster(s.nodes, s.binary, config)
	w.cluster.WaitForRedis()
	for _, n := range w.cluster.Nodes {
		n.Metrics() // the measured memory includes a scrape
	}
	if s.nodes > 1 && !*quick {
		time.Sleep(statusTime)
	}
	return w
}

// load returns a load on all nodes. It cycles through routes and users, and continues where the last load ended.
func (w *workload) load() benchenv.Load {
	var request []byte
	return benchenv.Load{
		Addrs: w.cluster.Addrs(),
		Request: func(node int) []byte {
			user := w.next % w.size.users
			if w.size.chooseUser != nil {
				user = w.size.chooseUser(node)
			}
			request = fmt.Appendf(request[:0],
				"GET /route/%d/x HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer %s\r\n\r\n",
				w.next%w.size.routes, w.tokens[user])
			w.next++
			return request
		},
	}
}

// warmUp sends at least one request for each user and each route, at full speed.
func (w *workload) warmUp() {
	load := w.load()
	load.Requests = max(w.size.users, w.size.routes)
	if !*quick {
		load.Requests = max(load.Requests, warmUpRequests)
	}
	load.Run(w.cluster.TB)
}

// cpu returns the processor time that all nodes have used.
func (w *workload) cpu() (sum time.Duration) {
	for _, n := range w.cluster.Proxies() {
		sum += n.CPU()
	}
	return sum
}

// mib returns the mean memory of a node.
func (w *workload) mib() (mean float64) {
	for _, n := range w.cluster.Proxies() {
		mean += n.MiB() / float64(len(w.cluster.Nodes))
	}
	return mean
}
