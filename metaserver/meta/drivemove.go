package meta

import (
	"fmt"
	"time"

	"agentdrive/internal/errs"
)

// Calls about drives that change their group, from cluster version 4.
const (
	CallMoveDrive = "MoveDrive" // MoveDriveCall -> MoveDriveReply; leader of the drive's group
	CallResidence = "Residence" // GroupDriveCall -> ResidenceReply; leader of the group
)

// HeaderDrive is a gRPC header with the ID of a stream's drive. By sending it, a client says that it can follow
// a move: after an Evicted frame of kind errs.Moved, it resumes its session in the new group.
const HeaderDrive = "agentdrive-drive"

// MoveDriveCall moves a drive, and all that shares data with it, to the group To.
type MoveDriveCall struct {
	Group, To uint32
	Drive     DriveID
}

// MoveDriveReply is zero if the drive was in that group already.
type MoveDriveReply struct {
	Records uint64        // how many records were copied; a record that changed meanwhile counts again
	Closed  time.Duration // for how long neither group served the drive
}

// ResidenceReply says what a group knows about the moves of a drive.
type ResidenceReply struct {
	Earlier []uint32 // the groups that the drive has left; the owners of its older blocks name them
	Away    bool     // the drive has left this group

	Absent   bool // the drive has left this group, or was never here
	Frozen   bool // the drive is between two groups
	WentBack bool // the group has at some time gone back to an older state
	GivenUp  bool `json:",omitempty"` // the group has lost all its replicas since the drive was created
}

const movedHint = "it is in group %d now; use a new token, or upgrade this program"

// MovedError says that a drive is in another group.
func MovedError(to uint32) error {
	return errs.E("", errs.Moved, "the drive has moved", nil).WithHint(fmt.Sprintf(movedHint, to))
}

// MovedTo returns the group that a MovedError names, or 0 for any other error.
func MovedTo(err error) (group uint32) {
	if errs.Is(err, errs.Moved) {
		_, _ = fmt.Sscanf(errs.HintOf(err), movedHint, &group) // it stays 0
	}
	return group
}
