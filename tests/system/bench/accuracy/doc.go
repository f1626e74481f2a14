// Package accuracy measures whether a cluster admits what its rate limits allow.
//
// Each scenario starts three gateways, a redis-server and an upstream, offers more requests than the
// limit allows, and injects faults meanwhile. The requests that reach the upstream are compared with
// what one exact token bucket would admit.
//
// A bucket with rate R and burst B admits at most B + R·T requests in a time T, and B + R·w in any window w
// within it.
//
//	go test -C tests/system -run '^$' -bench . -benchtime 1x -timeout 30m ./bench/accuracy -args -results RESULTS.md
//
// runs every scenario and fails if a metric is out of its bounds. -bench Accuracy/Redis_killed runs
// some of them. With -short, small scenarios run for seconds, and metrics are only logged.
package accuracy
