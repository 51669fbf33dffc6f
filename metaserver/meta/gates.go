package meta

// A gate is the first cluster version that has a feature. Code compares a version with a gate, as in
// `version >= GateForks`, and never with a number. A released gate never changes, because replicas
// apply old log entries with it.
const (
	// Release 0.2
	GateMembership   = ClusterV2 // adding and removing servers and groups
	GateRepair       = ClusterV2 // replacing lost copies of blocks
	GateRebalancing  = ClusterV2 // moving blocks to a later placement epoch
	GateCompaction   = ClusterV2 // rewriting sparse blocks
	GateTiers        = ClusterV2 // erasure coding, the S3 tier, and the ages of blocks
	GateRestore      = ClusterV2 // restoring a backup
	GateVolumes      = ClusterV2 // block volumes
	GatePrefetch     = ClusterV2 // listing a directory with its files' data
	GateFallocate    = ClusterV2 // fallocate(2)
	GateACLs         = ClusterV2 // POSIX ACLs
	GateTmpfile      = ClusterV2 // O_TMPFILE, and linking such a file
	GateWhiteouts    = ClusterV2 // RENAME_WHITEOUT
	GateLargeXattrs  = ClusterV2 // MaxXattrsV2
	GatePresentTimes = ClusterV2 // a change replaces a time in the future

	// Release 0.3
	GateOwnership         = ClusterV3 // proof that blocks and buckets are this cluster's
	GateRollbackCheck     = ClusterV3 // detecting metadata that has gone back in time
	GateObjectAudit       = ClusterV3 // finding lost objects of the S3 tier
	GateEncryptedObjects  = ClusterV3 // encrypting objects of the S3 tier
	GateConfinement       = ClusterV3 // subtree mounts read only their own parts of blocks
	GateUntrustedSessions = ClusterV3 // sessions whose reports are not believed
	GateVolumeTokens      = ClusterV3 // volume daemons without the cluster key
	GateVolumeWriteLogs   = ClusterV3 // write logs of volumes
	GateBearerRevocation  = ClusterV3 // revoking a workload's tokens until it is retired
	GateWatch             = ClusterV3 // sizes and paths that are pushed to mounts
	GateNameHints         = ClusterV3 // inodes record a hint of their name
	GateTimeSlices        = ClusterV3 // mounts share a contended file by time slices
	GateForks             = ClusterV3 // snapshots, forks, merges and rollbacks
	GateFlushDrive        = ClusterV3 // making all mounts of a drive flush
	GateClone             = ClusterV3 // copy_file_range that shares blocks
	GateSortedLists       = ClusterV3 // ListSorted
	GateS3Endpoint        = ClusterV3 // sessions of the S3 endpoint
	GateRetainedFiles     = ClusterV3 // unnamed files that outlive their session
	GateGroupLayout       = ClusterV3 // placing drive groups on some of the servers
	GateResign            = ClusterV3 // a leader chooses its successor
	GateEpochPruning      = ClusterV3 // forgetting old placement epochs
	GateDirQuotas         = ClusterV3 // quotas of directories, and credit for them
	GateRateLimits        = ClusterV3 // rate limits of drives
	GatePacking           = ClusterV3 // packing small files into blocks
	GateSharedReclaim     = ClusterV3 // all drives of a group share one budget of Reclaim

	// Release 0.4
	GateDriveMoves     = ClusterV4 // moving a drive to another group
	GateIncarnations   = ClusterV4 // a recovery ends lost servers, tokens and ids
	GateRootPosition   = ClusterV4 // detecting an outdated group 0
	GateKeyRotation    = ClusterV4 // rotating the key of a running cluster
	GateOwnerDevices   = ClusterV4 // the proof of a bucket's owner names its disk
	GateCheckedLogs    = ClusterV4 // leaders check the logs of untrusted sessions
	GateCheckedBlocks  = ClusterV4 // leaders check the blocks of untrusted sessions
	GateLookupFile     = ClusterV4 // a lookup that returns the file's data
	GateFindAbsent     = ClusterV4 // FindAbsent
	GateFileHandles    = ClusterV4 // finding an inode by its number
	GateConditions     = ClusterV4 // operations with a Condition
	GateMergeOptions   = ClusterV4 // updates, and merges and diffs of a part
	GateMergeDetails   = ClusterV4 // a receipt keeps a merge's conflicts
	GateMergeEvents    = ClusterV4 // the feed lists a merge's changes
	GateHistory        = ClusterV4 // histories, undo, and the authors of changes
	GateMountWriteLogs = ClusterV4 // write logs of mounts

	// Release 0.5
	GateActors           = ClusterV5 // a history names actors
	GateHistoryStates    = ClusterV5 // a state for each entry, redo, and options of undo
	GateHistoryLimit     = ClusterV5 // limits of histories in bytes
	GateStrategyOption   = ClusterV5 // a merge's -X
	GateEarlyMergeWrites = ClusterV5 // a merge writes new files while it is staged
	GateDeferredIndex    = ClusterV5 // a batch fills a layer's index at its end
	GateBoundedScans     = ClusterV5 // bounded work on files that a fork has truncated
	GateGiveUp           = ClusterV5 // giving up a drive group
	GateRecoveredLogs    = ClusterV5 // a recovery replays mounts' write logs
	GateDriveReservation = ClusterV5 // a compaction's blocks move with their drive
	GateDriveLease       = ClusterV5 // the drive lease
	GateListTree         = ClusterV5 // prefetching whole trees
	GateForgottenPins    = ClusterV5 // removing a file in one step
	GateDeepForks        = ClusterV5 // more than MaxForkDepth generations of forks
	GateImports          = ClusterV5 // imported buckets
	GateReaderVersions   = ClusterV5 // backups and fsck say which version they can read

	// Release 0.6
	GateDatabaseLeases   = ClusterV6 // SQLite in WAL mode from several mounts
	GateFileIDs          = ClusterV6 // forks share small files in memory
	GateSharedPages      = ClusterV6 // forks share the pages of large files
	GateLongAppends      = ClusterV6 // mounts announce appends that take several writes
	GateSyncReports      = ClusterV6 // mounts report the times of their write logs
	GateJournalBuffers   = ClusterV6 // a mount's journal holds the buffers of blocks
	GateBlockRelay       = ClusterV6 // a chunk server copies a client's blocks
	GateStableEntryIDs   = ClusterV6 // IDs in a history keep their meaning
	GateLinkHistory      = ClusterV6 // a history lists each name of a file
	GateUndoRanges       = ClusterV6 // an undo records which entries it has selected
	GateCloneAcrossForks = ClusterV6 // copies that share blocks between forks
	GateLifetimes        = ClusterV6 // lifetimes of forks
	GateBatchedDrops     = ClusterV6 // reclaiming several deleted drives in one step
	GateSharedBases      = ClusterV6 // images that share their base
	GateBucketServices   = ClusterV6 // records of buckets' services, and of detaching
	GatePushRecords      = ClusterV6 // records of pushes

	// Release 0.7
	GateNamedFields       = ClusterV7 // frames and entries have fields in place of the encodings in compat.go
	GateDrafts            = ClusterV7 // uploads without a temporary name
	GateConditionalWrites = ClusterV7 // a Write with a Condition
	GateGitPrograms       = ClusterV7 // merges name and leave out git's hooks
	GateListOrders        = ClusterV7 // ListSorted.Order
	GateGarbageReports    = ClusterV7 // StatFSResult.Garbage
	GateFastForward       = ClusterV7 // MergeOptions.FastForward
	GateAppendDropsCaps   = ClusterV7 // an append-only mount may remove file capabilities
	GatePartialMergeStubs = ClusterV7 // a fork leaves a stub after a merge without a mark
	GateOverlays          = ClusterV7 // records of sandboxes and tasks with an overlay
	GateSettings          = ClusterV7 // one command for all Settings
	GateCompression       = ClusterV7 // chunk servers compress blocks
	GateBlanketLease      = ClusterV7 // the blanket lease
	GateStubRepair        = ClusterV7 // fsck restores the stub of a deleted fork
	GateCreateRequests    = ClusterV7 // a repeated creation of an empty drive is recognized
)
