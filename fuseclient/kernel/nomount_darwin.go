package kernel

import (
	"context"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// macOS has sessions, but no mounts. This file has what package fuseclient needs for a session
// without a mount. The files for Linux document these names.

// Call is an operation of a session, which never comes from a kernel.
type Call struct {
	cancel <-chan struct{}
	unique uint64
}

// NewCall returns a call that is interrupted when cancel is closed.
func NewCall(cancel <-chan struct{}, unique uint64) *Call { return &Call{cancel, unique} }

// Cancel returns the channel given to NewCall.
func (c *Call) Cancel() <-chan struct{} {
	if c == nil {
		return nil
	}
	return c.cancel
}

// Unique returns the number given to NewCall.
func (c *Call) Unique() uint64 {
	if c == nil {
		return 0
	}
	return c.unique
}

// Waits concerns only a mount's requests.
func (*Call) Waits() {}

// Blocks concerns only a mount's requests.
func (*Call) Blocks() {}

// BlocksBriefly concerns only a mount's requests.
func (*Call) BlocksBriefly() {}

// Answered concerns only a mount's requests.
func (*Call) Answered(*core.Answer, bool) {}

// WhenWritten concerns only a mount's requests.
func (*Call) WhenWritten(func()) {}

// HasIncEpoch is false.
func HasIncEpoch() bool { return false }

// Feed starts to follow the changes in a subtree.
type Feed func(context.Context) (next func(context.Context) ([]meta.Change, error), err error)

// The interfaces between a session and its mount, as far as the session calls them.
type (
	Backend  interface{ Attach(Notifier) }
	Notifier interface {
		Invalidate(items []core.Inval, done func())
		Barrier() <-chan struct{}
	}
	Updater interface {
		Resize(a meta.Attr, done func())
		Moved(dir meta.Ino)
	}
	WriterLister interface {
		Writers(files []meta.Ino) []meta.FileUse
	}
)

// MayLend is false.
func (*Call) MayLend() bool { return false }

// ReplyFrom is never called.
func (*Call) ReplyFrom(int, []byte, func()) {}

// Pruner is a Notifier that carries out core.Prune, without blocking.
type Pruner interface{ Prune([]meta.Ino) }
