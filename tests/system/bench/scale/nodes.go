//go:build linux

package main

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	calmUsers   = 300  // a multiple of all numbers of nodes
	calmRate    = 1000 // requests per second of all users together; 30 nodes can do it on one core
	calmLimit   = 100  // requests per second of a user
	mostScripts = 1.5  // 30 nodes may need this many times the scripts of 3, with the node chosen by user
)

// measureNodes measures clusters whose users stay far below their limits. There is no global limit, because its scripts
// depend on the time, and not on the requests: up to 30 per second on each node.
func measureNodes(tb testing.TB, env *benchenv.Env, report *results.Report) (failed []string) {
	report.AddParagraph("**Nodes of a cluster**: the cost of a request if the load balancer uses round robin, "+
		"or chooses the node by user. %d users send\n%s requests/s together. Each may send %d.",
		calmUsers, grouped(calmRate), calmLimit)
	report.BeginTable("",
		"Redis scripts: round robin", "by user",
		"CPU of Redis: round robin", "by user",
		"CPU of all nodes: round robin", "by user")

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

		report.AddRow(
			strconv.Itoa(nodes),
			fmt.Sprintf("%.2f", roundRobin.scripts),
			fmt.Sprintf("%.2f", byUser.scripts),
			fmt.Sprintf("%.1f µs", roundRobin.redisCPU),
			fmt.Sprintf("%.1f µs", byUser.redisCPU),
			fmt.Sprintf("%.0f µs", roundRobin.cpu),
			fmt.Sprintf("%.0f µs", byUser.cpu),
		)

		if nodes <= 3 {
			three = byUser
		}
		thirty = byUser
	}
	return checkNodes(three, thirty)
}

func checkNodes(three, thirty cost) (failed []string) {
	if ratio := thirty.scripts / three.scripts; ratio > mostScripts {
		failed = append(failed, fmt.Sprintf("30 nodes need %.2f × the scripts of 3, want ≤ %.1f", ratio, mostScripts))
	}
	return failed
}

// measureSimulation runs a test of the limiter with up to 300 nodes, because only tests can have virtual time.
func measureSimulation(_ testing.TB, env *benchenv.Env, report *results.Report) (failed []string) {
	nodes := "1,3,10,30,100,300"
	if *quick {
		nodes = "3"
	}
	out := env.Go("test", "./limiter", "-vet=off", "-run", "^TestCalmUsersNeedFewScripts$", "-v",
		"-args", "-nodes", nodes)

	report.AddParagraph("**Nodes, simulated** with the real limiter: Redis scripts per request")
	report.BeginTable("", "round robin", "by user")
	for _, match := range simulatedRow.FindAllStringSubmatch(out, -1) {
		report.AddRow(match[1:]...)
	}
	return nil
}

// simulatedRow matches what the test logs for each number of nodes.
var simulatedRow = regexp.MustCompile(`\| (\d+) \| (\S+) \| (\S+) \|`)
