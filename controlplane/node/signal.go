package node

import "syscall"

// Signaler is implemented by a Runtime or Agent that supports graceful termination.
type Signaler interface {
	// Signal signals all processes of a sandbox except its API server, and returns
	// their number. Signal 0 only counts them.
	Signal(id string, sig syscall.Signal) (int, error)
}
