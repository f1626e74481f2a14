// Package memory tests that neither clients nor an upstream can exhaust a node's memory.
//
// The tests trust none of the gateway's counters. They run a node as a process of its own, let many clients misbehave
// in the same way, and read the live heap and the stacks from the Go runtime.
//
// By default, a few dozen clients must stay within what node/memory.go assumes for each. With -container, which
// `make test-memory` sets, the node runs in a container with 512 MiB, and the address opens as many connections as it
// can. It must then hold at most about half of that memory.
//
// The tests that call checkPeak read the peak of the resident memory from Linux instead, which includes garbage. They
// cover hostile upstreams, forged tokens, and what outlives a request. The last kind runs with few and with many
// backends, routes or services, and the peak must be the same. Without -container, their node has the budgets of
// 128 MiB, and gets a quarter of the load.
//
// TestCrowdCannotExhaustTheNode fills all budgets at once from many addresses. It only runs with -container.
//
// To see what holds the memory, run a row with -profiles DIRECTORY, and open its file with `go tool pprof`.
package memory
