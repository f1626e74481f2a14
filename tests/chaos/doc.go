// Package chaos tests that a cluster never loses what it has acknowledged, in the manner of Jepsen. Three gateway
// processes and a Redis server run under overlapping faults while a client changes API keys, revocations, cached pages
// and the configuration over HTTP. Every fault, change and observation is an event of a history, which a checker reads.
//
// The checker shares no code with the gateway and has no clock. Its rules:
//
//  1. A change that was answered with 200 or 201 is a promise. Any other answer promises nothing.
//  2. A promise holds while one known copy survives. Redis and the node that answered have one, and so has each node
//     that is seen to apply the change. A copy ends with its process, or when Redis loses its data. The copies of a
//     push are on the disks of the nodes.
//  3. A node that has a copy never shows the old state again.
//  4. A node that starts never shows the old state, unless it could have loaded it from a replica that is behind. It
//     may answer 503 instead.
//  5. No node runs a rejected push.
//  6. After the last fault, all nodes are ready, keep all promises, and agree on keys, tokens and the configuration.
//
// Trade-offs: the checker knows fewer copies than exist. For example, it cannot see that the nodes have refilled an
// empty Redis. So it can miss a loss, but it need not guess how fast a busy machine replicates. The client is
// sequential, so faults begin between changes and not during one. A seed fixes the schedule, but not the timing of the
// processes.
//
// `make test-chaos` runs the tests. They need Linux and redis-server, but not root.
package chaos
