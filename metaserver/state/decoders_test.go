package state

import (
	"bytes"
	"testing"

	"agentdrive/internal/wire"
	"agentdrive/internal/wire/wiretest"
	"agentdrive/metaserver/meta"
)

// Every layout of this package; internal/testing/arch checks that none is missing.
func FuzzDecoders(f *testing.F) {
	wiretest.Fuzz(f, meta.MaxFrameVersion,
		new(AllocGroups),
		new(Measure),
		new(CloseSession),
		new(Cluster),
		new(ClusterMap),
		new(CopiesDone),
		new(CopiesLost),
		new(RaiseVersion),
		new(RevokeAll), new(CarryTokens), new(SetHistory), new(ExpireHistory), new(LimitHistory), new(SealHistory),
		new(ConfineBlocks), new(ExpireRetained),
		new(counter),
		new(CreateDrive),
		new(Drive),
		new(DriveState),
		new(DropDrive),
		new(Entry),
		new(feedEvent), new(feedEvents),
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
		new(ReserveForDrive),
		new(GiveUp),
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
		new(SetTiers),
		new(SetPacking), new(SetSharedPages), new(SetSettings), new(SetCompression),
		new(SetDirQuota), new(CompleteDirQuota), new(ReserveCredit), new(CreditChange),
		new(PruneEpochs), new(RevokeSerials), new(RetireBearers), new(bearerCutoffs), new(SkipDriveIDs), new(RelistDrive), new(Recovered),
		new(ConvertBlocks),
		new(ForgetObjects),
		new(SetFormation), new(SetLayout),
		new(SetRollback),
		new(ClaimBucket),
		new(SetLostObjects),
		new(StartRun),
		new(Lineage),
		new(WriteLog),
		new(ReplayWriteLog),
		new(Swept),
		new(Snapshot),
		new(Merge),
		new(CreateSnapshot),
		new(DeleteSnapshot),
		new(SetSchedule),
		new(SetLimits),
		new(CreateFork),
		new(InitFork),
		new(Prune), new(Flatten), new(DropShortcut),
		new(FlushDrive),
		new(BeginMerge),
		new(StagePatch),
		new(MergeReceipt),
		new(mergeDetails),
		new(mergeReceipts),
		new(DropStubs), new(RestoreStub),
		new(AdvanceMerge),
		new(UnpinOrphans),
		new(DriveMove), new(BeginMove), new(ReceiveMove), new(FreezeMove), new(AdvanceMove), new(PurgeMove), new(ListMoved), new(Residence), new(Handover),
		new(NoteDepartures),
		new(sourceRecord), new(BeginImport), new(PutObjects), new(FinishImport), new(Detach),
		new(serviceRecord), new(SetService), new(SetCopying), new(RecordPushed),
	)
}

// The layout of a settingRecord depends on its key.
func FuzzSettingRecord(f *testing.F) {
	f.Add([]byte{recordVersion, 7, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, s := range new(meta.Settings).List() {
			rec := &settingRecord{value: s.Value}
			if decode(bytes.Clone(b), rec) == nil && !bytes.Equal(wire.Marshal(nil, b[0], rec), b) {
				t.Errorf("%s: %x is encoded differently", s.Name, b)
			}
		}
	})
}
