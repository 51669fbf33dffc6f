// Package guest is the server inside a sandbox. It speaks the sandbox API of
// the public clients: files, searches, watches, processes, logs, ports.
//
// It is the first process of its sandbox: it buries orphans, passes signals on,
// and when it ends the sandbox ends. The host's gateway reaches it through a
// unix socket and has authenticated whoever asks; inside the sandbox there is
// no border between this server and what it runs.
//
// Paths are decided on the escaped request path: %2F and // carry meaning, so
// nothing may clean a path before it is read (see resolve).
//
// This package is not a supported API.
package guest
