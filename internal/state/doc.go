// Package state keeps what a node must not forget in a file on its disk. The file is a bbolt database: a copy-on-write
// B+ tree, so a write costs about the same in a large file as in a small one, and a kill leaves the last complete
// transaction.
//
//	STATE_DIRECTORY/
//	  lock                 held while a node chooses or replaces its file
//	  config-1a2b3c4d5e6f/ one gateway, see [Gateway]
//	    gateway.json
//	    node-1.db          one file for each node that has run at the same time
//	    node-2.db
//
// # Rules
//
//  1. A gateway only opens its own subdirectory (directory.go).
//  2. A node locks its file. It takes the free file that was written last, because containers that share a volume have
//     no lasting names. The other free files are spares, which it can read (open.go).
//  3. With a cluster key, keys are hidden and values are encrypted. A new key replaces the whole file, so that no free
//     page keeps the old form (format.go, replace.go).
//  4. A file is verified before it is used. Damage is an error, never an empty or an older state (verify.go).
//  5. A disk that cannot be written is no error in itself. The node reads what is there, and each write fails.
//
// # Trade-offs
//
// Each write waits for two syncs, and opening a file reads all of it. So callers write in batches, and requests never
// wait for a write. The locks are those of flock(2), which a network file system must support.
package state
