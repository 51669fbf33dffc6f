// Package attack tries to get around the boundary of a mount: the real binary,
// real mounts, and a client that speaks the protocol but keeps none of its rules.
//
// What is tried: ways out by names (dots, symbolic links, hard links, renames
// across the border), by numbers (guessed inodes), by blocks (ids that were seen),
// by tokens (forged, expired, revoked, of another drive, of a closed session), and
// without the cluster's key (administration, Raft). The same over the frames of the
// protocol, one by one, is in metaserver/server (guard_test.go) and for chunk
// servers in chunkserver/server (grants_test.go).
//
// The tests need root and /dev/fuse, and are skipped, saying so, where either
// lacks.
//
// This package is not a supported API.
package attack
