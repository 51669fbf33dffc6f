// Package volumes provides replicated block devices that have one holder at a time.
//
// A volume is a record in Raft group 0 and one sparse file in a hidden drive.
// Catalog manages the records. Catalog.Open makes its caller the holder and returns
// a Disk, which reads and writes the file with the client that mounts use. Package
// attach exposes a Disk as a loop device, an ext4 mount or an NBD export.
//
// This package is not a supported API.
package volumes

import (
	"fmt"
	"regexp"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Limits of a volume's size in bytes. Sizes are rounded up to whole MiB.
const (
	MinSize = 8 << 20 // the smallest ext4 filesystem with a journal
	MaxSize = 8 << 40
)

// Phases of a volume. They are the statuses that the REST API shows.
const (
	PhaseCreating = "DEPLOYING"
	PhaseReady    = "DEPLOYED"
	PhaseDeleting = "DELETING"
)

// Kind is the first element of a volume's record key, KIND/WORKSPACE/NAME.
const Kind = "volume"

const (
	recordFormat = 1
	maxName      = 49 // as for every object of the REST API
)

var nameForm = regexp.MustCompile(`^[a-z0-9]+(-[a-z0-9]+)*$`)

// Ref names a volume.
type Ref struct {
	Workspace string `json:"workspace"`
	Name      string `json:"name"`
}

// Check returns errs.Invalid unless both names are well formed.
func (r Ref) Check() error {
	for _, name := range []string{r.Workspace, r.Name} {
		if len(name) > maxName || !nameForm.MatchString(name) {
			return errs.E("", errs.Invalid, fmt.Sprintf("invalid name %.60q", name), nil).
				WithHint(fmt.Sprintf("use up to %d lower-case letters and digits, with single hyphens between them", maxName))
		}
	}
	return nil
}

// HiddenWorkspace returns a workspace for volumes that store something else. Ref.Check
// refuses its name, so no user has it.
func HiddenWorkspace(id string) string { return meta.HiddenDrive(id) }

func (r Ref) key() string { return Kind + "/" + r.Workspace + "/" + r.Name }

// Volume is the record of a volume. Its JSON has the layout of a control plane
// resource, so that the REST API can list volumes like any other kind.
type Volume struct {
	Format int `json:"format"`
	Ref
	UID    string `json:"uid"` // never reused, unlike the name
	Meta   Meta   `json:"meta"`
	Spec   Spec   `json:"spec"`
	Status Status `json:"status"`
	Phase  string `json:"phase"`

	Ancestors []Ancestor `json:"ancestors,omitempty"` // of a fork, the parent first; at most maxAncestors

	revision uint64
}

// Meta is descriptive data that does not affect the device.
type Meta struct {
	DisplayName string            `json:"displayName,omitempty"`
	ExternalID  string            `json:"externalId,omitempty"`
	Labels      map[string]string `json:"labels,omitempty"`
	CreatedAt   time.Time         `json:"createdAt"`
	UpdatedAt   time.Time         `json:"updatedAt"`
	CreatedBy   string            `json:"createdBy,omitempty"`
	UpdatedBy   string            `json:"updatedBy,omitempty"`
}

// Spec is what the user asked for. Only Size can change, and only upwards.
type Spec struct {
	Size     uint64 `json:"size"`
	Region   string `json:"region,omitempty"` // "" is the default region
	Template string `json:"template,omitempty"`
}

// Status is the state of the device.
type Status struct {
	Holder *Holder `json:"holder,omitempty"`
	// FilesystemSize is the size of the ext4 filesystem that we created on the
	// volume, or 0.
	FilesystemSize uint64 `json:"filesystemSize,omitempty"`
	// RawWritten is set for good once a holder has had write access to raw blocks.
	// Linux does not defend itself against crafted filesystems, so such a volume is
	// never mounted for a sandbox.
	RawWritten bool `json:"rawWritten,omitempty"`
	// RollingBack names the snapshot of an unfinished rollback, which admits no holder.
	RollingBack string      `json:"rollingBack,omitempty"`
	Reserved    Reservation `json:"reserved,omitzero"`
}

// Ancestor is a volume from which the next generation was forked. It may have been deleted.
type Ancestor struct {
	Ref
	Snapshot string `json:"snapshot,omitempty"`
}

// String returns NAME or NAME@SNAPSHOT.
func (a Ancestor) String() string {
	if a.Snapshot == "" {
		return a.Name
	}
	return a.Name + "@" + a.Snapshot
}

// Holder describes the one user of a volume.
type Holder struct {
	Name  string       `json:"name"` // such as "sandbox:web" or a mount point
	Host  string       `json:"host"`
	Since time.Time    `json:"since"`
	Token meta.TokenID `json:"token"` // revoking it fences the holder
	// Serial is the number of its token (see meta.MinSerial), or 0 with an older program or server.
	Serial int64 `json:"serial,omitempty"`
	// Size is the volume size that the holder has acted on. ResizeError says why
	// its device or filesystem is still smaller.
	Size        uint64 `json:"size"`
	ResizeError string `json:"resizeError,omitempty"`
	// Health and Failure are what the holder last said of itself: see Holdings.
	Health  string `json:"health,omitempty"`
	Failure string `json:"failure,omitempty"`
	// FreezeRequest and FreezeReply are the two sides of a freeze. A holder that cannot freeze has no reply.
	FreezeRequest string `json:"freezeRequest,omitempty"`
	FreezeReply   string `json:"freezeReply,omitempty"`
}

// String names the holder in messages.
func (h *Holder) String() string { return h.Name + " on host " + h.Host }

func (v *Volume) driveName() string { return meta.HiddenDrive(v.UID) }

func (v *Volume) heldBy(token meta.TokenID) bool {
	return v.Status.Holder != nil && v.Status.Holder.Token == token
}

func (v *Volume) errAttached() *errs.Error {
	return errs.E("", errs.Busy, fmt.Sprintf("volume %s is already attached to %s", v.Name, v.Status.Holder), nil)
}

// roundSize validates a size and rounds it up to whole MiB.
func roundSize(size uint64) (uint64, error) {
	if size < MinSize || size > MaxSize {
		return 0, errs.E("", errs.Invalid, fmt.Sprintf("a volume must be between 8 MiB and 8 TiB, not %d bytes", size), nil).
			WithHint("give a size in that range, such as 10GiB")
	}
	const mib = 1 << 20
	return (size + mib - 1) / mib * mib, nil
}
