// Package limiter enforces the rate limits of a cluster. A limit holds for all nodes together, whichever node
// receives a request.
//
// # Buckets
//
// Each limit has a token bucket for every key, such as a user or an IP address. The buckets are in Redis, in the format
// of redis_rate. A bucket is a single number: the time when it will be full again. A token that is taken moves this time
// by the interval in which one token is refilled. So nothing has to run to refill a bucket.
//
// A request can have several limits. One script takes its tokens from all buckets, or from none. Requests that arrive at
// the same time share a write to Redis.
//
// # Leases
//
// Most requests need no call, because their node has leased tokens: it has taken them from the bucket before it needed them. It can
// use them for 20 seconds. A lease has twice as many tokens as the node has used since the last one, but at least half of the bucket
// stays for other nodes. If less than half is left, only busy buckets have leases, for the requests of 50 ms.
//
// Example: Ann may send 100 requests per second, and 100 at once.
//
//   - She sends 10 per second to node A. With the first request, A leases 4 tokens, which last for 0.4 s. Then it leases 10, then 22,
//     then 24. From now on, it needs one call in 2.5 s.
//   - Time refills the bucket, but A can still use its 24 tokens. So Redis counts at least 24 as missing.
//   - Now Ann sends 200 requests at once to node B. It admits 76 and rejects the others. With the 24 of A, these are the 100 that she
//     may send at once.
//
// If a bucket is empty, a node rejects requests without a call until the missing tokens can have been refilled.
//
// # Without Redis
//
// If Redis does not respond in time, the node decides alone. It admits 1/N of what was left in the bucket, where N is
// the number of nodes that use the bucket. To do so, it charges each request N times to what it remembers, as if every node
// had admitted one. What it really has admitted is a debt, which the next call charges in Redis.
//
// Every call also contains how full the bucket is, as far as the node knows. So a Redis that comes back empty, or with
// old data, does not give clients another burst.
//
// # Files
//
// check.go is the path of a request, query.go its data, and reservation.go its end.
// bucket.go is what a node knows about a bucket, and how it
// decides; lease.go is what it has leased. store.go contains all buckets. redis.go and limit.lua decide in Redis, and reply.go
// adopts the result. breaker.go decides whether Redis is asked at all.
package limiter
