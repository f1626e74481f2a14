// Package limits applies the limits of the configuration to a request: rates, quotas, concurrency and
// failed logins. Package limiter and its subpackages do the counting. This package decides which buckets a request is
// charged to, and what stays charged.
//
// A [Set] is the compiled configuration, with one [Route] for each route. A request has one [Reservations], which goes
// through these phases:
//
//  1. [Reservations.Begin] names the route and the caller.
//  2. [Reservations.ReserveLogin] checks the limits that count failed logins, before credentials are checked.
//  3. [Reservations.ReserveByAddress], which is optional, checks the limits that need no user before expensive steps.
//     [Reservations.ReserveBeforeBody] does the same for the step that reads JSON fields.
//  4. [Reservations.Reserve] selects the caller's [Plan], checks all other limits, and waits in their queues.
//  5. [Reservations.Settle] commits or refunds each reservation exactly once.
//
// A request that one limit rejects is charged to none. Otherwise, a client that is always rejected could use up a
// limit that it shares with others. The exception is the rates that step 3 has charged to the address.
//
// A quota is also refunded if the gateway answers an admitted request with an error, and has not sent it to an
// upstream.
//
// Most of its tests are in tests/node/limits, tests/node/virtual and, for clusters, tests/integration.
package limits
