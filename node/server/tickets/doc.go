// Package tickets lets a TLS session resume on every node of a cluster. It holds the keys that encrypt session tickets
// (RFC 5077, and RFC 8446 section 4.6.1), rotates them, and shares them by gossip.
//
// The nodes merge their sets of keys, which expire. A ticket begins with the name of its key, as RFC 5077 section 4
// recommends, so the nodes need not agree on one key, and there is no leader. crypto/tls encrypts the rest of the
// ticket, and decides whether the session and its client certificate are still valid.
//
// # Rules
//
//  1. A key is random, and exists only in memory, for 24 hours. In Redis or on a disk, it would be protected only by a
//     lasting secret, and whoever learns that secret later could decrypt recorded TLS 1.2 traffic. Gossip connections
//     use TLS 1.3, so a recording of them stays secret.
//  2. A node creates a key when its newest one is about an hour old, and broadcasts it. Each node has its own random
//     threshold, so usually only one does. A node that joins gets the keys by anti-entropy, and creates none.
//  3. A key encrypts tickets once it is five minutes old, so that anti-entropy can first repair a lost broadcast. If no
//     key is that old, the newest one is used.
//  4. Messages have the age of a key, and not a time, so clock skew has no effect. A delayed message understates the
//     age. So the higher of two ages wins, and an expired key leaves a tombstone.
//  5. Messages are sealed with all elements of cluster.secret_key together, and a node deletes its keys when it gets
//     other elements. A ticket key can forge a session with any client certificate, so it must not outlast a leaked
//     secret. Without a secret, any local process can join the gossip, so the node shares nothing.
//  6. A session resumes only where clients are asked for the same certificate authorities, like OpenSSL's session ID
//     context. Otherwise a client that began without a certificate would never be asked for one.
//
// # Trade-offs
//
// Whoever reads the memory of one node can open the last day's tickets of all nodes. A ticket whose key a node lacks
// costs a full handshake, and never an error or a wait. That happens across a partition, beside an older release, while
// cluster.secret_key is being rotated, and after all nodes have stopped.
//
// Tests with whole nodes are in tests/node/protocols.
package tickets
