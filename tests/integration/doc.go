// Package integration tests running gateways from outside: alone and as a cluster, with their metrics and traces, and
// while a node, an upstream or Redis (standalone, Sentinel, Cluster, TLS) fails and returns.
//
// The limits refill so slowly (one request per day) that a test can count exactly, however long it takes. Admitted
// requests are counted at the upstream or in Redis.
package integration
