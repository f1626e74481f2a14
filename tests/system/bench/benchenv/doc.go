// Package benchenv starts what the benchmarks in tests/system/bench run on.
//
// [Cluster] is the fixture of every benchmark that runs several gateways: nodes, Redis, upstreams and, if a scenario
// needs them, relays that inject faults and a load balancer.
//
// [Env] is for benchmarks that measure CPU time, latency or memory, and needs Linux. It has an upstream, Redis, and the
// proxies that are measured. A measured proxy runs on core 0. Everything else, including the benchmark itself, runs on
// core 1. All of it listens on 127.0.0.1. [Env.StartCluster] starts a Cluster whose nodes are such proxies.
//
// The load generator ([Load]) is our own because neither wrk nor h2load can do what the benchmarks
// need. wrk has no constant rate. h2load (1.52) sends the same headers with every request, so that it
// cannot simulate many users. Its --rps holds for each connection, which makes all connections send in the
// same millisecond. It measures from the moment a request is sent, which hides stalls.
package benchenv
