// Package semaphore limits how many requests of a caller are in progress in the whole cluster. Each caller of a limit
// has a distributed counting semaphore in Redis, with one FIFO queue for all nodes.
//
// # Rules
//
//  1. A request takes a permit with [Set.Acquire], which costs one call, and returns it with [Permit.Release], which
//     does not wait for Redis.
//  2. A permit expires unless its node renews it, so the permits of a killed node become free: after 15 seconds, or
//     after 3 seconds if the limit has a queue.
//  3. With [limiter.Limit.Wait], a request without a permit is queued if it will probably get one in time. Redis grants
//     free permits in the order of arrival, and publishes their names. Nodes also ask once a second, so a lost message
//     only costs time.
//  4. One goroutine sends all releases and renewals. So a renewal never overtakes the release of its permit.
//  5. A renewal contains all permits and queued requests of the node. It is also sent when a call or a probe finds that
//     Redis has lost data, and before the node returns to Redis after an outage.
//  6. During a Redis outage, each of N nodes has 1/N of the permits, but at least one, and a queue of its own. Nodes
//     with Redis leave that share to each node that has lost Redis.
//  7. After a rejection by Redis, a node rejects further requests without a call for 15 ms. It also bounds how
//     many requests ask at once: during a flood, to three for each place that it knows to be free. See [Set.Contend].
//
// # Trade-offs
//
// A permit is a lease and not a lock: nothing stops the request of a node that has failed to renew it. So a fault can
// let more requests run than the limit allows, until the earlier ones have finished. limiter/DESIGN.md has the numbers.
// Do not use a limit of 1 for mutual exclusion.
package semaphore
