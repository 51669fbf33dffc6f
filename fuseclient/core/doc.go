// Package core implements the client side of a drive's metadata protocol.
//
// A Client is a state machine without goroutines, clocks or I/O. An adapter
// passes it events (kernel requests, frames from the leader, finished block
// uploads, time) through Client.Step and carries out the effects that Step
// returns. The simulator drives the same Step with seeded faults. The client
// decides everything that an application can observe: sessions, exactly-once
// retries, caching, write buffering and locks.
//
// # Terms
//
// The kernel sends requests and gets answers. The servers (the leader of the
// drive's Raft group) are sent operations and return replies.
//
// A lease is a session's right to cache one inode. Under a read lease the
// client answers requests from its cache, and lets the kernel cache the answers
// for a timeout of at most 10 s. A write lease is exclusive. Under it the
// client also executes mutations locally and buffers writes. It records them in
// the session's log (opLog, not the Raft log), which it sends to the servers in
// the background. Without the leases that it needs, a mutation is synchronous:
// the servers execute it while the request waits. Data is published when the
// servers have committed extents that refer to it.
//
// An inode is pinned while the servers must keep it for this session, even if
// it is unlinked. A new epoch invalidates all directory entries in the kernel
// at once (FUSE_NOTIFY_INC_EPOCH).
//
// Labels such as C4 and P2 name the rules in docs/design/protocol.md and
// docs/reference/consistency.md.
//
// # Lease recall
//
// Before the leader lets another session do something that conflicts with a
// lease, it sends the lease holder a meta.Recall and waits for a meta.Ack. The
// Ack promises two things: neither the client nor its kernel still caches what
// is about to change, and the servers have been sent all local changes to it.
//
// Suppose that this client has a write lease and buffered data for a file, and
// another mount wants to write to the file. The leader sends a recall in mode
// RecallRelease. The steps are in recall.go:
//
//  1. Client.onRecall caps the usable lease (node.recallLimit). From now on no
//     new local operation changes the file and the kernel gets no new cache
//     timeouts for it. Reads are still answered from the cache, because no other
//     session can change the file before the Ack. Advisory locks that were
//     decided locally are sent to the servers.
//  2. invalidator.invalidate emits an Invalidate effect. The adapter writes all
//     earlier replies to the kernel first, because a late reply would refill the
//     cache, and then drops the file's attributes and pages. The kernel writes
//     back dirty mapped pages before it drops them. Those writes are buffered
//     at once (writeBack.blocksInvalidation): waiting for the servers, which are
//     waiting for the Ack, would deadlock.
//  3. The adapter reports Invalidated, which runs Client.onRecallInvalidated.
//     Client.flushForRecall appends the buffered data to the log. A record that
//     refers to blocks is sent once they are stored on the chunk servers.
//  4. Client.ackFlushedRecalls runs at the end of every Step. When the file's
//     last record has been sent and the servers have accepted the locks, it
//     calls Client.ackRecall. That drops the cached metadata, lowers the lease
//     (leases.downgrade) and sends the Ack with the record's sequence number.
//     The leader applies the log up to that record and then lets the other
//     mount proceed.
//
// The other modes take the same steps, but leave more of the lease
// (leaseAfterRecall) and invalidate less (Client.recallInvals):
//
//   - RecallQuery only flushes. The lease stays.
//   - RecallDowngrade flushes and leaves a read lease.
//   - RecallAttr leaves a read lease and drops the cached attributes.
//   - RecallNames does the same for a directory, and drops the listed entries.
//   - RecallDrain leaves a read lease on a directory, which the client releases
//     once the kernel's cache timeouts have expired.
//
// Races and failures are handled as follows:
//
//   - A reply that was already in flight must not grant the lease again.
//     leases.applyGrants ignores it by its operation id (node.releasedAfter).
//   - Recalls are acknowledged in any order, but a release waits for the
//     invalidation of a downgrade of the same lease (Client.overtakesDowngrade).
//   - If the stream breaks, Client.abandonRecalls drops the pending recalls.
//     The leases stay, and the leader repeats the recalls on the next stream.
//   - If the client cannot reach the leader, it stops using its leases
//     (session.leasesValid) before the leader may evict the session, and the
//     kernel's cache timeouts end even earlier.
//
// DESIGN.md describes the other mechanisms, and lists the files.
//
// This package is not a supported API.
package core
