package state

import (
	"testing"

	"agentdrive/internal/wire/wiretest"
)

// Every layout of this package; internal/arch checks that none is missing.
func FuzzDecoders(f *testing.F) {
	wiretest.Fuzz(f, recordVersion,
		new(AllocGroups),
		new(Measure),
		new(CloseSession),
		new(Cluster),
		new(ClusterMap),
		new(CopiesDone),
		new(CopiesLost),
		new(RaiseVersion),
		new(counter),
		new(CreateDrive),
		new(Drive),
		new(DriveState),
		new(DropDrive),
		new(Entry),
		new(feedEvent),
		new(feedState),
		new(Follow),
		new(ForgetFreed),
		new(Import),
		new(RestoreProgress),
		new(InitCluster),
		new(InitDrive),
		new(Item),
		new(MarkDrive),
		new(OpenSession),
		new(OrphanPins),
		new(Outcomes),
		new(Placement),
		new(PutRecord),
		new(PutServer),
		new(Reclaim),
		new(record),
		new(Relocate),
		new(ReserveBlocks),
		new(RemoveRecord),
		new(RemoveDrive),
		new(AckReplies),
		new(ResolveOrphans),
		new(Reserved),
		new(Retoken),
		new(revocation),
		new(Revoke),
		new(Server),
		new(Session),
		new(SetQuota),
		new(SetServerState),
		new(SetPolicy),
		new(MoveBlocks),
		new(ForgetSurplus),
		new(Swept),
		new(UnpinOrphans),
	)
}
