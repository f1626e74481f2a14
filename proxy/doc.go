// Package proxy forwards requests to upstreams.
//
// The package router finds the route of a request. [Forwarder.Forward] then rewrites the headers,
// selects a backend, sends the request and retries it if that is safe.
//
// # Terms
//
//   - An upstream is a host and port from the configuration. A backendPool has its backends.
//   - A backend is one address of an upstream, with its own connections and circuit breaker.
//   - A candidate is a backend with the weight that it has in one route.
//   - An [Forwarder] forwards the requests of one route to its upstreams.
//   - [Proxy] has the backends of all upstreams.
//   - An [Exchange] is a request with its response. An attempt sends it to one backend.
//
// # Addresses
//
// Host names are resolved every 5 s in the background. If a name has no address yet, requests wait for
// the lookup until their deadline. If a name has addresses of both families, IPv6 is only used if no
// IPv4 address accepts connections.
//
// [Proxy] owns the state that outlives a configuration: addresses, connections and breakers. An
// [Forwarder] holds the settings of one route and refers to that state. So a reload keeps
// connections open and remembers failing backends.
//
// # Load balancing
//
// Backends are selected by load, round robin or hash, from all addresses of the route. Backends
// that are unhealthy or have an open breaker are skipped, and those without a free connection are
// used last. Backups are only used if no other backend is left. The nodes of a cluster share the state of their breakers, see
// package breaker.
//
// # Retries
//
// A request whose method is in retry.methods is retried if the connection fails, the attempt times
// out or the response has a status in retry.statuses. Other requests are retried only if no byte
// was written. All routes of an upstream share one retry budget.
//
// # Trade-offs
//
// Small bodies are buffered, so that they can be sent again and responses are complete or an error.
// Larger bodies are streamed. This needs little memory, but a streamed request can be sent only
// once, and a streamed response can end early.
//
// # Failures
//
//   - A backend that fails repeatedly is skipped until a probe succeeds. If all
//     breakers of a route are open, the error is [ErrCircuitOpen].
//   - If DNS fails, the last known addresses stay in use. Without any the error is
//     [ErrNoBackend].
//   - If an upstream does not respond before the deadline, the error is [ErrTimeout].
//   - All other upstream failures are [ErrUpstream].
package proxy
