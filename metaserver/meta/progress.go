package meta

// CallProgress asks how far the leader is with a merge, an update, a rollback, an undo, a restore or a diff: ProgressCall -> Progress.
const CallProgress = "Progress"

// ProgressCall names the drive that the running call names. For a merge or an update, that is the fork.
type ProgressCall struct {
	Group uint32
	Drive DriveID
}

// Progress changes as long as a call advances. It is zero if no call about the drive is running.
type Progress struct {
	Read            uint64 // records that were read for plans
	Staged, Applied uint64 // pages of the patch; the first is applied when all are staged
	Obstacle        string // the programs for which the call waits, if any
}
