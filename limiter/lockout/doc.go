// Package lockout counts failed logins, and locks out callers that have too many. It knows nothing about HTTP: the code
// that uses it says who the caller is, and what the outcome of each attempt was.
//
// An ordinary rate limit cannot do this. It charges a request at the start, but only the response tells whether a
// password was wrong. Charging at the start and refunding afterwards rejects users with the right password as soon as
// they send requests in parallel. Charging only afterwards lets an attacker send a thousand attempts before the first
// one counts. So this package charges afterwards, and bounds the number of attempts whose outcome is not known yet.
//
// # Counting
//
// Failures are counted with GCRA (https://en.wikipedia.org/wiki/Generic_cell_rate_algorithm), by the library
// redis_rate. A caller is one number in Redis, the theoretical arrival time. Its distance from now is the caller's
// debt: each failure adds one emission interval, and time pays it off. A caller is locked out while the debt leaves no
// room for another failure. The failure that fills the bucket raises the debt, so that the lockout lasts for
// [Bucket.Block].
//
// A successful login costs one call to Redis, which reads the debt. A failure costs a second one, and the start of a
// lockout a third. A caller who is locked out is rejected from memory, and its debt is read again about once per
// second. The debt is read as rarely while the gateway refuses more than 20 of the caller's requests a second, for
// example because of a rate limit.
//
// # Rules
//
//  1. Groups: overlapping attempts with the same credentials are one group. They share a permit and count as one
//     failure, because repeating a password tells an attacker nothing. A node keeps only keyed fingerprints of
//     credentials.
//  2. Permits: a group holds a permit from before the debt is read until its failure is counted. For each caller, a
//     node has as many permits as failures are left, divided by the number of nodes, and at least one.
//  3. Queue: further attempts wait in the order of arrival, for at most [MaxWait]. A lockout rejects all of them.
//  4. Known credentials: credentials that have succeeded need no permit, until they fail. For each caller, a node knows
//     at most as many credentials as it can have permits. It knows them for as long as the bucket takes to refill, and
//     never evicts credentials that have an attempt in progress.
//  5. Abandonment: an attempt whose client leaves is a failure. With known credentials, it counts only when other
//     credentials evict them. So a user who leaves a page is not charged, but an attacker who goes on to other
//     passwords is.
//
// By rule 2, fewer attempts than twice the limit are checked, however many arrive at once. If a cluster has more nodes
// than the limit allows failures, the bound is the limit plus one for each node. Failures beyond the limit add to the
// debt too, so the caller waits longer afterwards.
//
// # Trade-offs
//
// Permits belong to a node, so they cost no call. The price is that up to twice as many attempts as the limit can be
// checked, and that a caller who stays with one node has only that node's permits.
//
// A success does not prove that anybody has checked the credentials, because a public page accepts any. An attacker can
// send wrong passwords to such a page, so that they become known credentials, and then try them without a permit. Rule
// 4 bounds these extra attempts to the limit (or to one for each node). The total is then twice the limit on a single
// node, and less than three times in a cluster. An attacker who abandons these attempts and lets them expire gains that
// much again each time the bucket refills.
//
// # During a Redis outage
//
// Each node allows its share of the failures, at least one, beginning with the debt that it has last read. When Redis
// is back, the node reports how many failures it has seen meanwhile. A call that has timed out is not repeated, so its
// failures can be lost. Apart from these reports, Redis is the source of truth, and nodes never write back what they
// have read. So a refund that Redis has not received acts only on its node and only until Redis is back, and a Redis
// that loses its data lifts all lockouts.
//
// Its tests with whole nodes are in tests/node/access, tests/node/virtual and tests/integration.
package lockout
