// Package kernel connects the Linux FUSE device to the client of a drive.
//
// It mounts the file system, reads the kernel's requests, translates each into
// an operation of package meta or package core, waits for the Backend's answer
// and writes the reply. It decides nothing about the file system's state.
// Names, attributes, data and errors come from the Backend, the kernel checks
// permissions (default_permissions), and package errs maps errors to errnos.
//
// The package is responsible for:
//
//   - Serving requests (serve.go). A worker that reads a request first makes
//     sure that another worker keeps reading, and then runs the request.
//     Requests beyond Config.MaxRunning are parked in a queue, so that
//     FUSE_INTERRUPT and FORGET are always read.
//   - Reference counts (nodes.go): lookups and open handles of each inode. A
//     reply's references are counted before it is written, and returned if the
//     kernel refuses it. When the connection ends, all remaining references go
//     back to the Backend, because the kernel sends no FORGET at unmount.
//   - Interrupts (signals.go). FUSE_INTERRUPT cancels a request only if the
//     caller has a signal pending that stops programs. As on a local disk,
//     other signals (SIGCHLD, SIGALRM, SIGURG) must not fail a slow operation.
//   - Cache timeouts (fs.go, sequencer.go). They come from the Backend's answer.
//     A reply that creates an entry has no attribute timeout (rule C2), and a
//     reply that races with an invalidation loses its timeouts (C1).
//   - Invalidations (notify.go, epoch.go). They run on goroutines, after the
//     replies that were answered before them are written (C4, C5, C7). Pages
//     that no lease covers are dropped after the reply that filled them
//     (pagedrop.go, C6).
//   - State that the kernel uses without revalidating it. The kernel has the
//     size and mode of an answer before the call continues, even if it discards
//     the reply (attrview.go, size.go, probe.go), and a rename never succeeds
//     without a RENAME request (alias.go).
//   - Mount points (mount.go, detached.go). A Mount is attached to a directory.
//     A Detached one has no mount point yet: the caller moves it into a
//     sandbox's mount namespace.
//   - Nested mounts (hold.go, nested.go). The entries that lead to a mount
//     inside the drive are held, because dropping one would detach that mount.
//   - Advisory locks (fslock.go). With Config.Locks, fcntl(2), F_OFD_SETLK and
//     flock(2) become operations of the Backend, and are released at close.
//
// Node ids are inode numbers, except that node 1 is the session's root. A handle
// carries no state besides its access mode and whether it uses direct I/O.
// Comments call a mutex a leaf if no other lock is taken while it is held.
//
// DESIGN.md gives the reasons for the design.
//
// This package is not a supported API.
package kernel
