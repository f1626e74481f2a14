// Package replicated has the maps that all nodes of a cluster share: API keys, revocations and whatever else an
// administrator decides while the gateway runs. Each node has all entries in memory, so requests never wait for the
// network. Redis and each node's state file are further replicas, which keep the entries while no node runs.
//
// A [Map] is a last-writer-wins map (Shapiro et al., "Conflict-free Replicated Data Types", 2011) with anti-entropy by
// digests (Demers et al., "Epidemic Algorithms for Replicated Database Maintenance", 1987). A [Group] connects the maps
// of a node to gossip, Redis and the disk.
//
// # Rules
//
//  1. Of two entries with one key, the higher version wins. A version is a hybrid clock, the later of the writer's time
//     and the replaced version, followed by a random number. So a write always replaces what its writer has seen.
//  2. A deletion is an entry without a value, a tombstone. It must expire later than every copy of what it deletes. A
//     tombstone from [Map.SetFinal] also wins against later writes. Only the tombstone of an eviction expires
//     earlier, see [Map.SetOrEvict].
//  3. A merge never rejects an entry because the map is full, or the replicas would not converge. Only [Map.Set] checks
//     the capacity. Twice the capacity is the bound against faulty members.
//  4. Values and unknown fields of an entry are passed on byte for byte, so old nodes keep what later releases add. An
//     entry in Redis that a node can decrypt but not decode stays there.
//  5. Entries expire in whole hours, or digests would differ all the time. Readers check the exact time themselves.
//  6. [Group.Commit] syncs changes to the disk, and says whether they are durable: stored in Redis or, if there is no
//     Redis, on the disk and on another member, if there is one. Other new entries are saved within a second.
//  7. Members exchange a digest for each of 256 ranges of keys, and pull the ranges that differ, one page at a time.
//     Every five seconds, each node also compares one digest with Redis, writes its new entries, and reads the map
//     if they still differ. It reads for at most a tenth of the time. This repairs whatever was lost.
//  8. Not loaded is not empty. With Redis, a map is loaded once it has been read from there, or from a member whose map
//     was loaded. While Redis is down, the state files of all nodes together load it too, see [Group.loadFromDisks].
//  9. A node without the cluster key that owns the maps in Redis neither reads nor writes them, see [Store].
//  10. A state file that has been out of the cluster for [MaxAbsence] is ignored, because it may lack deletions whose
//     tombstones are gone.
//
// # Trade-offs
//
// There is no leader and no transaction. Of two concurrent writes to one key, one is lost without a trace, and the
// clocks decide which. A node that is cut off serves what it has. Every node holds everything, so a map suits a few
// hundred thousand entries that change rarely; counters and other frequent writes do not belong here.
//
// Entries in Redis are encrypted with the cluster key. Whoever can write to Redis can delete them, or put back an older
// entry, but cannot read or forge one. Running nodes undo both, within ten minutes at most.
package replicated
