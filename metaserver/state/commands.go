package state

import (
	"reflect"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Internal is a command of the servers themselves. Only the pointer types in the table of
// commands can be encoded, not types that embed one.
type Internal interface {
	wire.Message
	// apply executes the command. A nil result stands for *meta.EmptyResult.
	apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error)
}

// command is a row of the table. Rows have no field names, so an incomplete one does not compile.
type command struct {
	zero       Internal
	minVersion meta.ClusterVersion
	refused    refusal
	barrier    barrierSpan
}

// refusal says in which states of its group a command is refused.
type refusal uint8

const (
	never      refusal = 0
	onFullDisk refusal = 1 // it adds data
	// duringRestore is for a command that needs the whole state. For example, part of a family
	// is missing then, so Prune would free what forks read.
	duringRestore refusal = 2
)

// barrierSpan says for how long the leader withholds the leases that a command's barriers name.
type barrierSpan uint8

const (
	noBarrier barrierSpan = iota
	untilProposed
	untilApplied // a mount then gets the recall of its credit before its next write lease
)

// barrierCommand is a command whose row has a barrier. See Description for the results.
type barrierCommand interface {
	barriers() (flush, recall meta.DriveID)
}

// commands describes each command, by its kind on the wire. A released row never changes.
var commands = map[uint8]command{
	128: {new(OpenSession), meta.ClusterV1, never, noBarrier},
	129: {new(CloseSession), meta.ClusterV1, never, noBarrier},
	130: {new(InitDrive), meta.ClusterV1, never, noBarrier},
	131: {new(DropDrive), meta.ClusterV1, never, noBarrier},
	132: {new(ResolveOrphans), meta.ClusterV1, never, noBarrier},
	133: {new(UnpinOrphans), meta.ClusterV1, never, noBarrier},
	134: {new(Reclaim), meta.ClusterV1, never, noBarrier},
	135: {new(ForgetFreed), meta.ClusterV1, never, noBarrier},
	136: {new(CopiesDone), meta.ClusterV1, never, noBarrier},
	137: {new(Swept), meta.ClusterV1, never, noBarrier},
	138: {new(AckReplies), meta.ClusterV1, never, noBarrier},
	139: {new(AllocGroups), meta.ClusterV1, never, noBarrier},
	140: {new(SetQuota), meta.ClusterV1, never, noBarrier},
	141: {new(Revoke), meta.ClusterV1, never, noBarrier},
	142: {new(Retoken), meta.ClusterV1, never, noBarrier},
	143: {new(Follow), meta.ClusterV1, never, noBarrier},
	144: {new(Measure), meta.ClusterV1, never, noBarrier},
	145: {new(RaiseVersion), meta.ClusterV1, never, noBarrier}, // the first release lacks it; see meta.CallPrepareVersion
	146: {new(CopiesLost), meta.GateRepair, never, noBarrier},
	147: {new(ReserveBlocks), meta.GateCompaction, never, noBarrier},
	148: {new(Relocate), meta.GateCompaction, never, noBarrier}, // apply refuses it during a restore, from meta.ClusterV3
	149: {new(MoveBlocks), meta.GateRebalancing, never, noBarrier},
	150: {new(ForgetSurplus), meta.GateRebalancing, never, noBarrier},
	151: {new(ReserveForDrive), meta.GateDriveReservation, never, noBarrier},
	157: {new(ConfineBlocks), meta.GateConfinement, never, noBarrier},
	159: {new(Import), meta.GateRestore, never, noBarrier},
	160: {new(InitCluster), meta.ClusterV1, never, noBarrier},
	161: {new(PutServer), meta.ClusterV1, never, noBarrier},
	162: {new(CreateDrive), meta.ClusterV1, onFullDisk | duringRestore, noBarrier},
	163: {new(MarkDrive), meta.ClusterV1, never, noBarrier},
	164: {new(RemoveDrive), meta.ClusterV1, never, noBarrier},
	165: {new(PutRecord), meta.ClusterV1, duringRestore, noBarrier},
	166: {new(RemoveRecord), meta.ClusterV1, never, noBarrier},
	167: {new(SetServerState), meta.GateMembership, never, noBarrier},
	168: {new(SetPolicy), meta.GateMembership, never, noBarrier},
	169: {new(SetCompression), meta.GateCompression, never, noBarrier},
	170: {new(SetTiers), meta.GateTiers, never, noBarrier},
	171: {new(ConvertBlocks), meta.GateTiers, never, noBarrier},
	172: {new(ForgetObjects), meta.GateTiers, never, noBarrier},
	173: {new(GiveUp), meta.GateGiveUp, never, noBarrier},
	180: {new(SetFormation), meta.GateOwnership, never, noBarrier},
	181: {new(SetRollback), meta.GateRollbackCheck, never, noBarrier},
	182: {new(ClaimBucket), meta.GateOwnership, never, noBarrier},
	183: {new(SetLostObjects), meta.GateObjectAudit, never, noBarrier},
	184: {new(StartRun), meta.GateRollbackCheck, never, noBarrier},
	185: {new(WriteLog), meta.GateVolumeWriteLogs, never, noBarrier},
	186: {new(ReplayWriteLog), meta.GateVolumeWriteLogs, never, noBarrier},
	190: {new(CreateSnapshot), meta.GateForks, onFullDisk | duringRestore, untilProposed},
	191: {new(DeleteSnapshot), meta.GateForks, duringRestore, noBarrier},
	192: {new(SetSchedule), meta.GateForks, duringRestore, noBarrier},
	193: {new(CreateFork), meta.GateForks, onFullDisk | duringRestore, noBarrier},
	194: {new(InitFork), meta.GateForks, duringRestore, untilProposed},
	195: {new(Prune), meta.GateForks, duringRestore, noBarrier},
	196: {new(FlushDrive), meta.GateFlushDrive, duringRestore, untilProposed},
	197: {new(BeginMerge), meta.GateForks, duringRestore, untilProposed},
	198: {new(StagePatch), meta.GateForks, onFullDisk | duringRestore, noBarrier},
	199: {new(AdvanceMerge), meta.GateForks, duringRestore, noBarrier},
	200: {new(DropStubs), meta.GateForks, duringRestore, noBarrier},
	201: {new(ExpireRetained), meta.GateRetainedFiles, never, noBarrier},
	202: {new(SetLayout), meta.GateGroupLayout, never, noBarrier},
	203: {new(RestoreStub), meta.GateStubRepair, duringRestore, noBarrier},
	207: {new(Flatten), meta.GateDeepForks, onFullDisk | duringRestore, noBarrier},
	208: {new(DropShortcut), meta.GateDeepForks, duringRestore, noBarrier},
	210: {new(BeginImport), meta.GateImports, duringRestore, noBarrier},
	211: {new(PutObjects), meta.GateImports, onFullDisk | duringRestore, noBarrier},
	212: {new(FinishImport), meta.GateImports, duringRestore, noBarrier},
	213: {new(Detach), meta.GateImports, duringRestore, noBarrier},
	214: {new(SetService), meta.GateBucketServices, duringRestore, noBarrier},
	215: {new(SetCopying), meta.GateBucketServices, duringRestore, noBarrier},
	216: {new(RecordPushed), meta.GatePushRecords, onFullDisk | duringRestore, noBarrier},
	220: {new(SetLimits), meta.GateRateLimits, duringRestore, noBarrier},
	228: {new(SetSettings), meta.GateSettings, duringRestore, noBarrier},
	229: {new(SetSharedPages), meta.GateSharedPages, duringRestore, noBarrier},
	230: {new(SetPacking), meta.GatePacking, duringRestore, noBarrier},
	231: {new(SetDirQuota), meta.GateDirQuotas, duringRestore, untilApplied},
	232: {new(CompleteDirQuota), meta.GateDirQuotas, duringRestore, untilApplied},
	233: {new(ReserveCredit), meta.GateDirQuotas, duringRestore, noBarrier},
	234: {new(PruneEpochs), meta.GateEpochPruning, never, noBarrier},
	235: {new(RevokeSerials), meta.GateVolumeTokens, duringRestore, noBarrier},
	236: {new(SkipDriveIDs), meta.GateRollbackCheck, never, noBarrier},
	237: {new(RelistDrive), meta.GateRollbackCheck, duringRestore, noBarrier},
	238: {new(Recovered), meta.GateRollbackCheck, never, noBarrier}, // in a drive group from meta.ClusterV4
	239: {new(RevokeAll), meta.GateIncarnations, duringRestore, noBarrier},
	240: {new(CarryTokens), meta.GateKeyRotation, duringRestore, noBarrier},
	241: {new(SetHistory), meta.GateHistory, duringRestore, untilProposed},
	242: {new(ExpireHistory), meta.GateHistory, duringRestore, noBarrier},
	243: {new(LimitHistory), meta.GateHistoryLimit, duringRestore, noBarrier},
	244: {new(SealHistory), meta.GateStableEntryIDs, duringRestore, noBarrier},
	245: {new(RetireBearers), meta.GateBearerRevocation, duringRestore, noBarrier},
	246: {new(BeginMove), meta.GateDriveMoves, duringRestore, noBarrier},
	247: {new(ReceiveMove), meta.GateDriveMoves, onFullDisk | duringRestore, noBarrier},
	248: {new(FreezeMove), meta.GateDriveMoves, never, noBarrier},
	249: {new(AdvanceMove), meta.GateDriveMoves, never, noBarrier},
	250: {new(PurgeMove), meta.GateDriveMoves, never, noBarrier},
	251: {new(ListMoved), meta.GateDriveMoves, never, noBarrier},
	252: {new(NoteDepartures), meta.GateDriveMoves, never, noBarrier},
}

var commandKinds = func() map[reflect.Type]uint8 {
	kinds := map[reflect.Type]uint8{}
	for kind, c := range commands { // the order does not matter
		kinds[reflect.TypeOf(c.zero)] = kind
	}
	return kinds
}()

// kindOf returns 0, which is no kind, for anything that is not in the table.
func kindOf(op Internal) uint8 { return commandKinds[reflect.TypeOf(op)] }

// newInternal returns an empty command, or nil for an unknown kind.
func newInternal(kind uint8) Internal {
	c, ok := commands[kind]
	if !ok {
		return nil
	}
	return reflect.New(reflect.TypeOf(c.zero).Elem()).Interface().(Internal)
}

// Description is what the leader must know about a command before it proposes it.
type Description struct {
	// MinVersion is the first cluster version in which every replica can apply the command.
	MinVersion meta.ClusterVersion
	// AddsData commands are refused while the metadata disk is nearly full.
	AddsData bool
	// When the command is proposed, no session may hold a write lease on the drive Flush, or
	// any lease on the drive Recall. 0 is no drive.
	Flush, Recall meta.DriveID
	// UntilApplied extends that until the command has been applied.
	UntilApplied bool
}

// Describe returns the description of a command. That of nil is zero.
func Describe(op Internal) Description {
	c := commands[kindOf(op)]
	d := Description{MinVersion: c.minVersion, AddsData: c.refused&onFullDisk != 0, UntilApplied: c.barrier == untilApplied}
	if c.barrier != noBarrier {
		d.Flush, d.Recall = op.(barrierCommand).barriers()
	}
	return d
}

func wireInternal(c *wire.Coder, p *Internal) {
	k := kindOf(*p)
	c.U8(&k)
	if c.Decoding() {
		*p = newInternal(k)
	}
	if k == 0 || *p == nil {
		c.Fail("unknown internal operation %d", k)
	}
	if c.Err() == nil {
		(*p).Wire(c)
	}
}

func (m *Machine) applyInternal(tx kv.Tx, st tree.Stamp, op Internal) (meta.Result, error) {
	if commands[kindOf(op)].refused&duringRestore != 0 {
		if err := CheckNotRestoring(tx); err != nil {
			return nil, err
		}
	}
	m.noteCommand(st.Index, op)
	res, err := op.apply(m, tx, st)
	if res == nil {
		res = &meta.EmptyResult{}
	}
	return res, err
}
