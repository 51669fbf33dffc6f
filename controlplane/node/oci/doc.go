// Package oci runs sandboxes with an OCI runtime (runc): user, mount, pid, ipc,
// uts and network namespaces, seccomp, cgroup limits, an image below and memory
// above.
//
// A sandbox belongs to no process of the host: it goes on while the agent is
// away, and is found again from the records on disk.
//
// This package is not a supported API.
package oci
