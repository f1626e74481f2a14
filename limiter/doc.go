// Package limiter enforces rates for a whole cluster, whichever node receives a request: GCRA in Redis, with a local
// fallback. It also defines the types that its subpackages share, in limit.go, decision.go and reservation.go. Package
// quota counts usage for bills, package semaphore limits concurrency, and package lockout limits failed logins.
//
// # GCRA
//
// The generic cell rate algorithm (ITU-T I.371) is a token bucket that is stored as one number: the theoretical arrival
// time (TAT), at which the bucket will be full again. Each token taken moves the TAT by the emission interval, which is
// the period divided by the rate. A request is admitted if the TAT stays within the burst offset (burst × interval)
// from now. Nothing has to run to refill a bucket.
//
// This package expresses most amounts of tokens as debts: the time it takes to refill them. At 10 tokens per second,
// 3 missing tokens are a debt of 300 ms. units.go defines the units, and bucket.go what a node knows about a bucket.
//
// # Rules
//
//  1. Redis stores the buckets, in the format of redis_rate. One script takes the tokens of a request from all of its
//     buckets, or from none (check.go, gcra.lua). Package quota can make that a part of its own script (join.go).
//  2. A strict limit calls Redis for each request. Small rates are strict by default, see [Limit.AutoStrict]. For
//     the others, a node leases tokens: it takes them before it needs them, and can use them for 20 seconds (lease.go,
//     leases.lua). For all limits, it remembers for up to a second that a bucket is empty. This is the deny cache.
//  3. An admitted request gets a [Reservation] for each bucket, which it commits, corrects or refunds (reservation.go).
//  4. With [Limit.Wait], a request overdraws the bucket and waits until its tokens are refilled. So the bucket itself
//     is the queue for the whole cluster. If a request leaves, a message moves up the requests behind it (queue.go).
//  5. If Redis does not reply in time, the node decides locally. It admits 1/N of what was left, where N is the number
//     of nodes that use the bucket (local.go).
//  6. What a node has admitted locally is unsynced usage, which its next call charges. Each call also says how full the
//     bucket is as far as the node knows, so a Redis that has lost data gives nobody a second burst (sync.go).
//
// Example for rule 2: Ann may send 100 requests per second, and 100 at once.
//
//   - She sends 10 per second to node A. With the first request, A leases 4 tokens, which last for 0.4 s. Then it
//     leases 10, then 22, then 24. From now on, it needs one call in 2.5 s.
//   - Time refills the bucket, but A can still use its 24 tokens. So Redis counts at least 24 as missing.
//   - Now Ann sends 200 requests at once to node B. It admits 76 and rejects the others. With the 24 of A, these are
//     the 100 that she may send at once.
//
// # Trade-offs
//
// Leases save most calls, but a caller who switches nodes can be rejected while another node holds some of the tokens.
// [Limit.Strict] turns them off. During a Redis outage, a caller who uses the nodes unevenly gets less than the limit,
// and a node that is cut off on its own can let a caller exceed it by its share. A rate may forget and estimate,
// because time soon refills any error. DESIGN.md has a table of all faults.
package limiter
