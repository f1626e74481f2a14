// Package chaos tests that a cluster never loses what it has acknowledged, in the manner of Jepsen. Three gateway
// processes and a Redis server run under overlapping faults while a client changes API keys, revocations, blocks,
// overrides and cached responses over HTTP. Every fault, change and observation is an event of a history, which a
// checker reads.
//
// The checker shares no code with the gateway and has no clock. Its rules:
//
//  1. A change that was answered with 200 or 201 is a promise. Any other answer promises nothing, but a
//     deletion must not get a 404 while Redis has the key, block or override.
//  2. A promise holds while one known copy survives. Redis and the node that answered have one, and so has each node
//     that is seen to apply the change. The node that answered keeps its copy until it loses its disk, and the others
//     until they stop. Redis keeps its copy until it loses its disk, or goes back to an earlier snapshot or replica.
//  3. A node that has a copy never shows the old state again, not even right after a restart.
//  4. A node that starts never shows the old state, unless it could have loaded it from a replica that is behind: a
//     running node, Redis, or the disks of all nodes together. It may answer 503 instead, or 403 for a deleted block
//     that is still on its disk.
//  5. After the last fault, all nodes are ready, keep all promises, and agree on everything but pages.
//
// Blocks and overrides are observed with a token, even for an address. Rule 4 does not hold on public routes, which a
// node serves before it has loaded anything.
//
// A power failure kills all nodes and Redis at once, at a random moment in a series of changes. They come back in
// random order with their disks. A Redis with stock settings then has only its last snapshot.
//
// Some steps are races: two nodes on different sides of a partition patch different fields of one key, or both rotate
// it. The same rules apply to each field and each secret. A rotation without overlap promises the end of all secrets
// that were issued before it, and every rotation promises that its own secret works until then. In other races, one
// node deletes the key and adds its name again. What the other node then acknowledges must hold for the new key.
//
// Between the steps, callers use a quota, a rate and a concurrency limit. A second checker compares each decision with
// "Limits under faults" in limiter/DESIGN.md. A busy machine makes nodes decide alone without any fault,
// so the checker learns from the metrics whether Redis has decided.
//
//  6. No node admits a request beyond what it knows to be used. When Redis decides, the node and Redis both know the
//     higher of their counts, also after a loss of data.
//  7. A node that cannot reach Redis admits at most its lease and a third of what else it knows to be left.
//  8. Redis grants no more permits than the limit, and a node that decides alone no more than a third.
//  9. The first request of a caller is admitted.
//  10. A quota is called exceeded only if it may be used up. Otherwise the code is quota-unavailable, with
//     Retry-After 5.
//
// What depends on time is left to `make bench-accuracy`: refills, callers who stay with one node, and how soon nodes
// restore an empty Redis.
//
// Trade-offs: the checker knows fewer copies than exist. For example, it cannot see that the nodes have refilled an
// empty Redis. So it can miss a loss, but it need not guess how fast a busy machine replicates. The client is
// sequential, so only a power failure begins during a change. The page cache survives SIGKILL, so the tests find a late
// write, but not a missing fsync. A seed fixes the schedule, but not the timing of the processes.
//
// `make test-chaos` runs the tests. They need Linux and redis-server, but not root.
package chaos
