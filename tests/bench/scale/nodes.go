//go:build linux

package main

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/bench/benchenv"
)

const (
	calmUsers   = 300  // a multiple of all numbers of nodes
	calmRate    = 1000 // requests per second of all users together; 30 nodes can do it on one core
	calmLimit   = 100  // requests per second of a user
	mostScripts = 1.5  // 30 nodes may need this many times the scripts of 3, with the node chosen by user
)

// measureNodes measures clusters whose users stay far below their limits. There is no global limit, because its scripts
// depend on the time, and not on the requests: up to 30 per second on each node.
func measureNodes(tb testing.TB, env *benchenv.Env) (text string, failed []string) {
	text = fmt.Sprintf("**Nodes of a cluster**: the cost of a request if the load balancer uses round robin, or chooses the node by user. %d users send\n"+
		"%s requests/s together. Each may send %d.\n\n", calmUsers, grouped(calmRate), calmLimit) +
		"| | Redis scripts: round robin | by user | CPU of Redis: round robin | by user | CPU of all nodes: round robin | by user |\n" +
		"|---|---|---|---|---|---|---|\n"
	var three, thirty cost
	for _, nodes := range []int{1, 3, 10, 30} {
		if *quick && nodes > 3 {
			break
		}
		s := size{nodes: nodes, routes: defaultRoutes, users: calmUsers, rate: calmRate, userLimit: calmLimit}
		s.chooseUser = func(int) int { return rand.IntN(calmUsers) }
		roundRobin := measureSize(tb, env, s)
		s.chooseUser = func(node int) int { return node + nodes*rand.IntN(calmUsers/nodes) }
		byUser := measureSize(tb, env, s)
		text += fmt.Sprintf("| %d | %.2f | %.2f | %.1f µs | %.1f µs | %.0f µs | %.0f µs |\n", nodes,
			roundRobin.scripts, byUser.scripts, roundRobin.redisCPU, byUser.redisCPU, roundRobin.cpu, byUser.cpu)
		tb.Logf("nodes: %d", nodes)
		if nodes <= 3 {
			three = byUser
		}
		thirty = byUser
	}
	return text, checkNodes(three, thirty)
}

func checkNodes(three, thirty cost) (failed []string) {
	if ratio := thirty.scripts / three.scripts; ratio > mostScripts {
		failed = append(failed, fmt.Sprintf("30 nodes need %.2f × the scripts of 3, want ≤ %.1f", ratio, mostScripts))
	}
	return failed
}

// measureSimulation runs a test of the limiter with up to 300 nodes, because only tests can have virtual time.
func measureSimulation(_ testing.TB, env *benchenv.Env) (text string, failed []string) {
	nodes := "1,3,10,30,100,300"
	if *quick {
		nodes = "3"
	}
	out := env.Go("test", "./limiter", "-vet=off", "-run", "^TestCalmUsersNeedFewScripts$", "-v", "-args", "-nodes", nodes)
	rows := regexp.MustCompile(`\| \d.*\|`).FindAllString(out, -1)
	return "**Nodes, simulated** with the real limiter: Redis scripts per request\n\n| | round robin | by user |\n|---|---|---|\n" +
		strings.Join(rows, "\n") + "\n", nil
}
