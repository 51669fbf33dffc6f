package node

import (
	"context"
	"io"
)

// Saver is implemented by a Runtime or Agent that can save the state of a sandbox. It
// also honors Spec.From.
type Saver interface {
	// Save pauses a running sandbox, calls paused, writes the sandbox's state to w and
	// lets it continue, also after an error. The state excludes volumes and drives: paused
	// captures those. With last, a sandbox that was saved stays paused until it is deleted,
	// Continue is called, or the next process opens the runtime.
	Save(ctx context.Context, id string, w io.Writer, last bool, paused func() error) (Saved, error)
	// Continue ends the pause after a last Save, if there is one.
	Continue(id string) error
	// CheckSaved says why no sandbox can start here from such a state.
	CheckSaved(s Saved) error
}

// SavingAgent is implemented by an Agent that supports snapshots of sandboxes.
type SavingAgent interface {
	Saver
	// DriveMounts lists the drives in a sandbox.
	DriveMounts(ctx context.Context, id string) ([]DriveMount, error)
	// RetainImage keeps an image on the host until ReleaseImage.
	RetainImage(digest, owner string) error
	ReleaseImage(owner string) error
}

// ImageRetainer is a store of images that can keep one by its digest.
type ImageRetainer interface {
	// Retain returns the image's file, which stays until Release. errs.NotExist.
	Retain(digest, user string) (string, error)
	Release(user string) error
}

// Saved describes what Save wrote.
type Saved struct {
	Memory bool   `json:"memory,omitempty"` // with memory and processes, not only files
	Image  string `json:"image,omitempty"`  // the Digest of the sandbox's image
	// Config describes that image, whose name may stand for another one by now.
	Config Image `json:"config"`
}

// Origin is the saved state from which a sandbox starts, possibly that of another sandbox.
type Origin struct {
	Saved
	// Read passes what Save wrote to read.
	Read func(ctx context.Context, read func(io.Reader) error) error
	// Drives are mounted in it.
	Drives []DriveMount
	// Own means that it is the memory of this very sandbox, which keeps its identity and variables.
	Own bool
}

// StateStore keeps one stream of saved state for each owner in the cluster. An owner has
// the form of Spec.ID. Calls for one owner must not overlap.
type StateStore interface {
	// Write deletes the owner's stream and stores a new one durably, or none. It returns
	// the compressed size.
	Write(ctx context.Context, owner string, write func(io.Writer) error) (int64, error)
	// Read returns errs.NotExist unless the owner has a complete stream.
	Read(ctx context.Context, owner string, read func(io.Reader) error) error
	// Delete removes all that the owner has, even if that is incomplete or nothing.
	Delete(ctx context.Context, owner string) error
}
