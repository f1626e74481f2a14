// Package pool keeps what a node knows about its upstreams: their addresses, health, circuit breakers, connections and
// retry budgets. It hands out backends and is told the outcome of each attempt, but it never reads a request.
//
// The [Manager] has one [Pool] for each scheme, host and port in the configuration. (Envoy calls them the cluster
// manager and clusters.) A pool has one [Backend] for each IP address. An [Upstream] is a pool as one route uses it.
//
// # Rules
//
//  1. Reloads: a pool keeps its state as long as any route names its address, whatever other settings change. Only its
//     connections are replaced, if their TLS settings or their idle timeout change.
//  2. DNS: names are resolved every 5 s in the background. If a lookup fails, the last addresses stay in use until
//     the name is known to be gone, see package dns. An address that disappears keeps its state for a minute.
//  3. Address families: if a name has IPv4 and IPv6 addresses, IPv6 is only used if no IPv4 address accepts
//     connections.
//  4. Health: two consecutive checks with the same result change the health of a backend. If all backends are
//     unhealthy, the checks are more likely wrong than the backends, and they are ignored (panic mode in Envoy).
//  5. Breakers: a failure that a client may have provoked does not open the breaker while the backend serves other
//     requests, see evidence.go. A request with nowhere else to go bypasses an open breaker unless the backend is
//     silent, see trials.go. The nodes of a cluster share their breakers, see package breaker.
//  6. Limits: each backend has a connection limit with a queue. One client gets only a share of the connections.
//  7. TLS: routes with different TLS settings share a pool, but neither connections nor TLS sessions, see connector.go.
//
// # Trade-offs
//
// Routes with the same address share its limits and its health, so they must agree on those settings. That also
// holds if they name different servers in SNI. Polling DNS ignores the TTL of records, but no request waits for a
// lookup once a name has an address.
//
// Most of its tests forward requests. They are in package proxy and in tests/resilience.
package pool
