// Package virtual tests whole gateways in virtual time: server, pipeline, limits, proxy and upstream.
//
// Each test runs in a bubble of testing/synctest, whose clock only advances when all goroutines wait. So an hour passes
// in milliseconds, work takes no time, and a test can expect a duration exactly. Add a test here if its claim races
// with a timeout, which a busy machine would win now and then, or if it needs minutes, days or the end of a month.
//
// Clients, gateways, the upstream and a fake Redis are connected by pipes. There is no TLS, admin port or gossip; the
// other packages in tests/node have real nodes for those. Begin with inBubble, which every test calls.
package virtual
