package meta

import "agentdrive/chunkserver/chunk"

// A mirror is a drive whose files are the objects of a user's bucket. Its blocks are not copied:
// chunk servers read them from the bucket. Only an import changes a mirror, and users work in its forks.
//
// The calls below go to the leader of the drive's group, and need ClusterV5.
const (
	CallDriveSource  = "DriveSource"  // SourceCall -> SourceReply
	CallBeginImport  = "BeginImport"  // SourceCall -> Empty
	CallFinishImport = "FinishImport" // SourceCall -> Empty
	CallDetach       = "Detach"       // SourceCall -> Empty
	CallPutObjects   = "PutObjects"   // PutObjectsCall -> Empty
	CallListObjects  = "ListObjects"  // ListObjectsCall -> ObjectsReply
	CallStatObjects  = "StatObjects"  // StatObjectsCall -> ObjectsReply
)

// These calls need ClusterV6.
const (
	CallSetService   = "SetService"   // SourceCall -> Empty
	CallSetCopying   = "SetCopying"   // SourceCall -> Empty
	CallListPushed   = "ListPushed"   // ListObjectsCall -> PushedReply
	CallRecordPushed = "RecordPushed" // PushedCall -> Empty
)

// MaxObjectsPerCall bounds the changes, paths or files of one call.
const MaxObjectsPerCall = 1000

// PushNotePrefix starts the note of each snapshot that `drive push` keeps. Later pushes and updates
// recognize the stored snapshots by it, so the text must not change.
const PushNotePrefix = "kept by drive push"

// SourceRole says how a drive relates to its bucket.
type SourceRole uint8

// Roles of a drive.
const (
	// SourceImporting is a new drive that PutObjects fills. It cannot be mounted or forked.
	SourceImporting SourceRole = 1
	// SourceMirror is a drive whose import has finished. Its mounts are read-only, and only a
	// SourceStaging fork can be merged into it.
	SourceMirror SourceRole = 2
	// SourceStaging is a fork of a mirror that PutObjects changes for a refresh. It cannot be mounted or forked,
	// and it can be merged only between a CallFinishImport and the next CallBeginImport.
	SourceStaging SourceRole = 3
	// SourceFork is any other descendant of a mirror. It is an ordinary drive.
	SourceFork SourceRole = 4
)

// DriveSource is the bucket behind a drive.
type DriveSource struct {
	Location string // s3://BUCKET/PREFIX, without a final slash
	Role     SourceRole
	Mirror   DriveID // the drive that was imported, which may have been deleted since
	// Versioned says that the bucket kept versions at the last import or refresh.
	Versioned bool `json:",omitempty"`
	// Listed is when the last import or refresh finished, in Unix nanoseconds. A fork has its parent's value at the fork.
	Listed int64 `json:",omitempty"`
	// Detached says that the data is being, or has been, copied into the cluster. The mirror is then an
	// ordinary drive, and the family can be neither refreshed nor pushed.
	Detached bool `json:",omitempty"`
	// Run is the SourceCall.Run that is filling the drive, or 0 once that run has finished.
	Run uint64 `json:"-"`
	// Service is the same for the whole family. It is zero until a command records it, which needs ClusterV6.
	Service chunk.Service `json:",omitzero"`
	// Copying says that the data is being copied into the cluster for a detach, which can still be canceled.
	Copying bool `json:",omitempty"`
}

// ImportedBucket is a location in a user's bucket, with its service.
type ImportedBucket struct {
	Location string
	Service  chunk.Service
}

// SourceCall names a drive, and for CallBeginImport its bucket.
type SourceCall struct {
	Group    uint32
	Drive    DriveID
	Location string `json:",omitempty"` // CallBeginImport
	// Run is a random number other than 0 that identifies one import or refresh. CallBeginImport gives the drive to that run,
	// and the CallPutObjects and CallFinishImport of other runs then fail. Otherwise one refresh could merge half of another's changes.
	Run       uint64 `json:",omitempty"`
	Versioned bool   `json:",omitempty"` // CallFinishImport
	Usage     bool   `json:",omitempty"` // CallDriveSource: count SourceReply.Bytes, which reads the group's block table

	Service chunk.Service `json:",omitzero"` // CallSetService
	// Implied, for CallSetService, says that only the caller's environment names the endpoint. The chunk servers' must then agree.
	Implied bool `json:",omitempty"`
	Copying bool `json:",omitempty"` // CallSetCopying
	// KnowsServices, for CallBeginImport, says that the caller uses DriveSource.Service rather than its environment.
	KnowsServices bool `json:",omitempty"`
}

// SourceReply answers CallDriveSource.
type SourceReply struct {
	Source *DriveSource // nil if the drive has no bucket behind it
	// Bytes is the data of the mirror, its snapshots and its forks that is only in the bucket.
	Bytes uint64 `json:",omitempty"`
	// Blocked says why the copy of a detached drive's data makes no progress.
	Blocked string `json:",omitempty"`
}

// VanishedFile is an imported file whose version the bucket no longer serves.
type VanishedFile struct {
	Drive  string // the oldest drive that has the file
	Mirror bool   `json:",omitempty"` // Drive is the mirror, and not a fork
	Path   string // from the drive's root, without a leading slash
	Object string // s3://BUCKET/KEY
}

// Object is one version of an object in a user's bucket.
type Object struct {
	Key      string // the whole key, with the location's prefix
	Version  string `json:",omitempty"` // empty if the bucket keeps no versions
	ETag     string // without quotes
	Size     uint64
	Modified int64 // Unix nanoseconds; the file's modification time
}

// ObjectChange makes one path of a drive match the bucket. With neither Object nor Dir, it removes a
// file or an empty directory. It leaves a directory that has entries, and a missing path, as they are.
type ObjectChange struct {
	Path string // from the drive's root, without a leading or final slash
	// Object makes Path a file with that content. It replaces a file or an empty directory.
	Object *Object `json:",omitempty"`
	// Dir makes Path a directory. It replaces a file.
	Dir bool `json:",omitempty"`
}

// PutObjectsCall applies changes in order. Missing parents are created, and replace files of their names.
// The call is not atomic, and repeating it is harmless.
type PutObjectsCall struct {
	Group   uint32
	Drive   DriveID
	Run     uint64 // see SourceCall
	Changes []ObjectChange
}

// ObjectFile is what a drive has at a path.
type ObjectFile struct {
	Path     RawPath // as in ObjectChange
	Mode     uint32  // type and permission bits; 0 if the path does not exist
	Size     uint64  `json:",omitempty"` // 0 for a directory
	Modified int64   `json:",omitempty"` // Unix nanoseconds
	// Object is set if the file's content is exactly one whole object. It is nil for an empty file, which
	// has no blocks to name an object, and for a large file that an interrupted PutObjects has left incomplete.
	Object *Object `json:",omitempty"`
	// Reads, from CallStatObjects, has the keys of all objects from which the file reads some of its
	// content, also if the file was renamed or partly written.
	Reads []string `json:",omitempty"`
}

// IsDir reports whether the path is a directory.
func (f *ObjectFile) IsDir() bool { return f.Mode&ModeType == ModeDir }

// ListObjectsCall asks for the next files and directories of a whole drive, in the order in which S3
// lists keys: bytewise by SortKey(path, mode). So the directory "a" comes after "a.txt", and before "a/b".
type ListObjectsCall struct {
	Group uint32
	Drive DriveID
	After RawPath `json:",omitempty"` // the SortKey of the last path of the previous page
}

// StatObjectsCall asks what a drive has at some paths. It does not wait for mounts to flush.
type StatObjectsCall struct {
	Group uint32
	Drive DriveID
	// Snapshot selects a snapshot of the drive.
	Snapshot string `json:",omitempty"`
	// MergeBase selects the state that a DiffCall without From compares the fork with.
	MergeBase bool `json:",omitempty"`
	Paths     []RawPath
	// KnowsServices says that the caller uses DriveSource.Service rather than its environment.
	KnowsServices bool `json:",omitempty"`
}

// ObjectsReply has a page of a listing, or one file for each path of a StatObjectsCall.
type ObjectsReply struct {
	Files []ObjectFile
	More  bool `json:",omitempty"` // the listing continues
}
