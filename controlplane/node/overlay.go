package node

import (
	"context"
	"io"
	"time"

	"agentdrive/internal/errs"
)

// The labels that ask for an overlay. Variables such as AGENTDRIVE_OVERLAY mean the same.
const (
	OverlayLabel       = "agentdrive-overlay"        // DRIVE[@SNAPSHOT][/PATH]=/DIR
	OverlaySizeLabel   = "agentdrive-overlay-size"   // the limit of its changes
	OverlayWarmLabel   = "agentdrive-overlay-warm"   // see Overlay.Warm
	OverlayCommitLabel = "agentdrive-overlay-commit" // what is committed when the workload ends
	OverlayKeepLabel   = "agentdrive-overlay-keep"   // the lifetime of the fork of that commit
)

// Overlay shows a snapshot of a drive in a sandbox, and keeps the sandbox's changes in a private layer above it.
// The layer is on the sandbox's RootVolume, or else on the host's disk. It lasts until the sandbox is deleted, but see KeepsLayers.
type Overlay struct {
	Base      OverlayBase
	MountPath string
	SizeMiB   int  // of a layer on the host's disk
	Warm      bool // read the whole base into the host's cache first
	// Restore, unless nil, passes what SaveOverlay wrote to read. The layer then starts with that.
	Restore func(ctx context.Context, read func(io.Reader) error) error `json:"-"`
}

// OverlayBase is a subtree of a snapshot.
type OverlayBase struct {
	Key       string // overlays with the same key share a mount; letters, digits and "-"
	Drive     string // DRIVE@SNAPSHOT, for messages
	Path      string
	Token     string // belongs to no workload
	HasXattrs bool
}

// Fold asks for the changes of an overlay to be written into a staging fork of its base.
type Fold struct {
	Base       OverlayBase
	StageToken string
	// Layer is the Folded.Layer of the earlier folds into that fork, or "". Another layer is refused with errs.NotExist.
	Layer string
	// These filters are those of the merge that follows. The fold need not write what they leave out.
	Path      string
	Exclude   []string
	Gitignore bool
	// Last leaves the sandbox paused, because it is about to be deleted.
	Last bool
}

// Folded is the result of a Fold.
type Folded struct {
	Layer string    // identifies the layer
	At    time.Time // by the clock of the layer's files
	// Skipped counts the changed directories that the filters have left out.
	Skipped int
	// OpenForWriting means that later changes may not show in the times of files.
	OpenForWriting bool
}

// OverlayAgent is an Agent that honors Spec.Overlay.
type OverlayAgent interface {
	// CheckOverlays says why no sandbox can have an overlay here.
	CheckOverlays() error
	// KeepsLayers reports whether a layer on the host's disk outlasts a restart of its sandbox.
	KeepsLayers() bool
	// FoldOverlay pauses the sandbox meanwhile, if it runs. It needs only the ID and the volumes of s.
	// errs.NotExist: the sandbox has no layer.
	FoldOverlay(ctx context.Context, s Spec, f Fold) (Folded, error)
	// OverlayChanged reports whether the layer may have changed since a Folded.At, or with the zero time at all.
	OverlayChanged(ctx context.Context, id string, since time.Time) (bool, error)
	// SaveOverlay writes the layer of a sandbox that Saver.Save has paused.
	SaveOverlay(ctx context.Context, id string, w io.Writer) error
}

// NoOverlays returns the refusal of a host that has no overlays.
func NoOverlays(why string) error {
	return errs.E("", errs.Unsupported, "this host has no overlays, because "+why, nil).
		WithHint("use a fork instead, for example with the label agentdrive-fork")
}
