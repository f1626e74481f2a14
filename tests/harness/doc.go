// Package harness starts real gateways and what they need, for tests that see a gateway from
// outside:
//
//	redis, upstream := harness.StartRedis(t), harness.StartUpstream(t)
//	nodes := harness.StartCluster(t, 3, harness.Config{
//		Redis:    redis.Addr,
//		Upstream: upstream.URL,
//		Sections: `routes: [{path: "/users/*", upstream: "${UPSTREAM}"}]`,
//	})
//	resp := nodes[0].Get("/users/1")
//
// Everything listens on 127.0.0.1 and stops with the test. A node runs in the test process
// ([Start]) or, for signals and exit codes, in a separate process ([StartProcess]).
//
// The chaos tests and the benchmarks use the same parts: [Spawn] starts every server process, [Topology] connects a
// cluster through relays that inject faults, and [Load] and [Client] send requests that may fail.
//
// Tests must pass on a busy machine. They wait with [testutil.Eventually] for what must happen, and
// never assert that something happened quickly.
//
// The subpackages have the other test helpers:
//
//   - testutil: waiting, free ports, certificates and other helpers for all packages
//   - nodetest: a single node in front of one upstream, for tests/node
//   - testkeys: keys that sign tokens
//   - fakeredis, pipes and replicatedtest: Redis, connections and replicated maps without a network, for virtual time
package harness
