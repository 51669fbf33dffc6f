package meta

// Calls for a rollback that is a step of a sandbox's restore. They go to the leader of the drive's group.
const (
	CallRollbackWithUndo = "RollbackWithUndo" // UndoCall -> MergeReply
	CallCheckRollback    = "CheckRollback"    // CheckRollbackCall -> Empty
)

// UndoCall is CallRollbackDrive that first takes the snapshot Undo, with no change between the two.
// errs.Exist: nothing was rolled back, because that snapshot exists, perhaps from an attempt that was abandoned.
type UndoCall struct {
	SnapshotCall
	Undo string
}

// CheckRollbackCall returns errs.Busy if files in use would now make CallRollbackDrive refuse.
type CheckRollbackCall struct {
	SnapshotCall
	Except Tokens // of the mounts that will be gone by then
}
