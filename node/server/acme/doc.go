// Package acme gets certificates from Let's Encrypt, or from another certificate authority (CA) that speaks
// ACME (RFC 8555), for all nodes together.
//
// The nodes share certificates, orders and challenges in Redis, encrypted with the cluster key. So one node orders a
// certificate, any node can answer the CA's challenges, and any node can finish an order that was interrupted. Each
// node keeps its certificates in memory: it serves them while Redis or the CA is down. With [NewEncryptedDirectory], it
// does so even after a restart. A single node can use a [Directory] instead of Redis, and a cluster imports what it
// lacks from such a directory: see [Options.Plain].
//
// Each domain has a goroutine, which repeats three steps: it syncs with the store (sync.go), decides whether the
// certificate is due (renewal.go), and if so takes the domain's lock and makes an attempt (attempt.go, order.go).
//
// The protocol is the work of the library acmez. CertMagic, which is built on it, would also replace the schedule. But
// it stores a private key only after the download of its certificate, so each crash or lost download would cost one of
// the five certificates that Let's Encrypt issues for a name in a week.
//
// Its tests with a node are in tests/node/protocols, and those with Pebble in tests/system/interop/protocols.
package acme
