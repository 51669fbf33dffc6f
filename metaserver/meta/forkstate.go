package meta

// CallForkStates is ForkStatesCall -> ForkStatesReply, at the leader of the group. Servers before release 0.7 lack it.
const CallForkStates = "ForkStates"

// ForkState says whether a fork has work that its parent lacks.
type ForkState string

// The values of ForkState.
const (
	ForkUnchanged ForkState = "unchanged" // its diff is empty, and the parent has never merged it
	ForkChanged   ForkState = "changed"   // its diff is not empty, which includes what a merge has left out
	ForkMerged    ForkState = "merged"    // its diff is empty, and the parent has merged it
	ForkUndone    ForkState = "undone"    // as ForkMerged, but the parent's history has an undo of the last merge
	ForkOrphaned  ForkState = "orphaned"  // its parent was deleted, so it has no diff
	ForkUnknown   ForkState = "unknown"   // it could not be checked, for example because a mount did not flush
)

// MaxForkStates limits the drives of a ForkStatesCall.
const MaxForkStates = 4096

// ForkStatesCall names drives of one group.
type ForkStatesCall struct {
	Group  uint32
	Drives []DriveID
}

// ForkStatesReply leaves out the drives that are not forks, or are not in the group.
type ForkStatesReply struct{ States map[DriveID]ForkState }
