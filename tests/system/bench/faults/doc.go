// Package faults measures what clients notice of a fault while a cluster is under load.
//
// Three gateways run with Redis and three upstreams, behind an nginx that passes TCP as in Docker Compose. Each request
// has a connection of its own, and an id, so that the responses can be compared with the requests that reached an
// upstream: which requests failed, were lost, were processed twice or were admitted beyond their limit.
//
//	go test -C tests/system -run '^$' -bench . -benchtime 1x -timeout 30m ./bench/faults -args -results RESULTS.md
//
// injects every fault in faults_test.go and fails if a guarantee does not hold. -bench
// Faults/redis_killed injects one. With -short, two faults run for seconds, and their guarantees are
// only logged.
package faults
