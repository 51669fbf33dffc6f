package meta

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

// Calls of the service Admin for snapshots and forks. They need ClusterV3, and go to the
// leader of the drive's group unless they say otherwise.
const (
	CallCreateSnapshot = "CreateSnapshot" // SnapshotCall -> SnapshotInfo
	CallDeleteSnapshot = "DeleteSnapshot" // SnapshotCall -> Empty
	CallFindSnapshot   = "FindSnapshot"   // SnapshotCall -> DriveInfo
	CallRollbackDrive  = "RollbackDrive"  // SnapshotCall -> MergeReply
	CallDescendants    = "Descendants"    // GroupDriveCall -> DescendantsReply
	CallDriveHistory   = "DriveHistory"   // HistoryCall -> DriveHistory
	CallSetSchedule    = "SetSchedule"    // ScheduleCall -> Empty
	CallFork           = "Fork"           // ForkCall -> DriveInfo; leader of group 0
	CallDiff           = "Diff"           // DiffCall -> DiffReply
	CallReadFile       = "ReadFile"       // ReadFileCall -> ReadFileReply
	CallMerge          = "Merge"          // MergeCall -> MergeReply
)

// Limits of snapshots and forks.
const (
	MaxSnapshots        = 2000 // of one drive
	MaxSnapshotNote     = 256  // bytes
	MaxForkDepth        = 32   // before ClusterV5; see ForkDepthLimit
	MinSnapshotInterval = time.Second
	// MaxChangedPaths bounds one diff, merge or rollback, which the leader holds in memory.
	MaxChangedPaths = 2_000_000
	// MaxListedConflicts bounds MergeReply.Conflicts.
	MaxListedConflicts = 500
)

// ForkDepthLimit returns how many generations of forks can be below a drive that is not a fork.
func ForkDepthLimit(version ClusterVersion) int {
	if version < GateDeepForks {
		return MaxForkDepth
	}
	return 10_000 // each generation keeps a record, and DriveHistory lists them all
}

// SplitSnapshot splits DRIVE@SNAPSHOT. For any other name, ok is false and drive is that name.
func SplitSnapshot(name string) (drive, snapshot string, ok bool) { return strings.Cut(name, "@") }

// CheckSnapshotName accepts 1 to MaxDriveName letters, digits, hyphens, underscores and
// dots that start with a letter or digit.
func CheckSnapshotName(name string) error {
	const punctuation = "-_."
	invalid := func(r rune) bool {
		return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune(punctuation, r))
	}
	if name == "" || len(name) > MaxDriveName || strings.ContainsFunc(name, invalid) || strings.ContainsAny(name[:1], punctuation) {
		return errs.E("", errs.Invalid, fmt.Sprintf("%.70q cannot name a snapshot", name), nil).
			WithHint(fmt.Sprintf("use 1 to %d letters, digits, '-', '_' and '.', and start with a letter or digit", MaxDriveName))
	}
	return nil
}

// snapshotDriveBit is below 1<<53, so that ids stay exact in JSON.
const snapshotDriveBit = 1 << 52

// SnapshotDrive returns the id of the read-only drive through which the nth snapshot of a
// group is mounted. CallFindDrive returns that drive for DRIVE@SNAPSHOT.
func SnapshotDrive(group uint32, n uint64) DriveID {
	return DriveID(snapshotDriveBit | uint64(group)<<40 | n)
}

// IsSnapshot reports whether the id is from SnapshotDrive. The files of such a drive never change.
func (id DriveID) IsSnapshot() bool { return id&snapshotDriveBit != 0 }

// SnapshotCall names a snapshot.
type SnapshotCall struct {
	Group uint32
	Drive DriveID
	Name  string

	Note    string `json:",omitempty"` // CreateSnapshot: kept for the caller
	Request uint64 `json:",omitempty"` // CreateSnapshot, RollbackDrive: random, to recognize a repeated call
	Force   bool   `json:",omitempty"` // DeleteSnapshot: end its mounts; RollbackDrive: as in MergeCall
	Author  string `json:",omitempty"` // RollbackDrive: for the drive's history
	Actor   string `json:",omitempty"` // its name below Author
}

// SnapshotInfo describes a snapshot.
type SnapshotInfo struct {
	Name      string
	Created   int64 // Unix nanoseconds
	Bytes     uint64
	Files     uint64
	Scheduled bool   `json:",omitempty"`
	Note      string `json:",omitempty"`
}

// HistoryCall asks for the snapshots and relatives of a drive.
type HistoryCall struct {
	Group uint32
	Drive DriveID
	// Usage asks for OwnBytes and the fields after it, which reads the extents of the drive's family, or in a large one of its descendants.
	Usage bool `json:",omitempty"`
}

// DescendantsReply has the living forks of a drive, their forks and so on. The drive itself, and those in between, may be deleted.
type DescendantsReply struct {
	Drives map[string]DriveID // by name
}

// DriveHistory answers HistoryCall.
type DriveHistory struct {
	Snapshots []SnapshotInfo // oldest first
	Ancestors []Ancestor     // the parent first
	Forks     []string       // the drives that were forked from this one, oldest first
	Schedule  Schedule
	// OwnBytes is the file data that no snapshot or other drive uses. SharedBytes is the rest.
	OwnBytes, SharedBytes uint64
	Space                 *SpaceUse         `json:",omitempty"` // nil from an older server
	SnapshotFrees         map[string]uint64 `json:",omitempty"` // by name, the bytes that deleting it alone frees
	FamilyS3              map[string]uint64 `json:",omitempty"` // by bucket, the bytes of the drive, its snapshots and its relatives
	Timeline              *TimelineStatus   `json:",omitempty"` // nil if the drive keeps no history
}

// Ancestor is a drive from which the next generation was forked.
type Ancestor struct {
	ID       DriveID // the name of a deleted drive may be in use again
	Drive    string
	Snapshot string `json:",omitempty"` // empty if the live drive was forked
	Forked   int64  // Unix nanoseconds
	Deleted  bool   `json:",omitempty"`
}

// Schedule takes a snapshot at each interval in which the drive has changed, and keeps the newest.
type Schedule struct {
	Every time.Duration // 0 = off
	Keep  uint32
}

// DefaultSnapshotKeep is the Keep of a new Schedule.
const DefaultSnapshotKeep = 24

// ScheduleCall changes a drive's Schedule. A field that is absent stays.
type ScheduleCall struct {
	Group uint32
	Drive DriveID
	Every *time.Duration `json:",omitempty"`
	Keep  *uint32        `json:",omitempty"`
}

// Apply returns a schedule as the call changes it, or errs.Invalid.
func (q *ScheduleCall) Apply(s Schedule) (Schedule, error) {
	s.Keep = cmp.Or(s.Keep, DefaultSnapshotKeep)
	s.Every, s.Keep = *cmp.Or(q.Every, &s.Every), *cmp.Or(q.Keep, &s.Keep)
	invalid := func(problem, hint string) error { return errs.E("", errs.Invalid, problem, nil).WithHint(hint) }
	switch {
	case s.Every == 0 && q.Keep != nil && *q.Keep != 0:
		return s, invalid("--snapshot-keep has no effect without a schedule", "add --snapshot-every, for example 10m")
	case s.Every != 0 && s.Every < MinSnapshotInterval:
		return s, invalid(fmt.Sprintf("cannot take a snapshot every %v", s.Every), "use at least 1s, or 0 to stop")
	case s.Every != 0 && (s.Keep == 0 || s.Keep >= MaxSnapshots):
		return s, invalid(fmt.Sprintf("cannot keep %d snapshots", s.Keep), fmt.Sprintf("keep 1 to %d", MaxSnapshots-1))
	}
	return s, nil
}

// ForkCall creates the drive Name from From, which is DRIVE or DRIVE@SNAPSHOT.
type ForkCall struct {
	From, Name string
	Request    uint64 `json:",omitempty"` // random, to recognize a repeated call
}

// Version is a drive at a snapshot, or as it is now.
type Version struct {
	Drive    DriveID
	Snapshot string `json:",omitempty"`
}

// DiffCall compares two versions of a drive or of its relatives.
type DiffCall struct {
	Group uint32
	// From may be zero if To is of a fork. It then means the state at the fork or its last merge.
	From, To Version
	Path     RawPath `json:",omitempty"` // only this file or directory tree
	// WholeUnits makes a Path that names a database select all its files, and refuses a Path that is only a part of one.
	WholeUnits bool `json:",omitempty"`
	// Cursor continues a diff. It is valid for a minute, at the same leader; then errs.Stale.
	Cursor string `json:",omitempty"`

	// The fields below need ClusterV4.

	// Parent, without From, makes the fork's parent the new side.
	Parent    bool     `json:",omitempty"`
	Exclude   Patterns `json:",omitempty"` // as in a .gitignore at Root
	Gitignore bool     `json:",omitempty"` // also leave out what the new side's .gitignore files name
	Root      RawPath  `json:",omitempty"` // of the tree that those two see; Path or a directory above it

	// By, with a live drive as To and without From, selects changes from its history: see Selection.
	By    string `json:",omitempty"`
	Since int64  `json:",omitempty"`
	// These three need ClusterV5.
	Until            int64   `json:",omitempty"`
	SinceID, UntilID EntryID `json:",omitempty"`

	// FoldRoot, if set, folds each .git and each ignored directory below Path into one change; see
	// PathChange.Folded. The .gitignore files are read from this directory down. Older servers do not fold.
	FoldRoot RawPath `json:",omitempty"`
	// OnlyGitPrograms omits the changes without PathChange.GitProgram. Older servers list all changes, and mark none.
	OnlyGitPrograms bool `json:",omitempty"`
}

// Selection returns the changes that a call with By compares.
func (q *DiffCall) Selection() Selection {
	return Selection{By: q.By, Since: q.Since, Path: q.Path, Root: q.Root, Until: q.Until, SinceID: q.SinceID, UntilID: q.UntilID}
}

// DiffCall returns the diff of the selected changes.
func (s Selection) DiffCall() DiffCall {
	return DiffCall{By: s.By, Since: s.Since, Path: s.Path, Root: s.Root, Until: s.Until, SinceID: s.SinceID, UntilID: s.UntilID}
}

// Patterns is a list that can be compared. Each pattern ends in a NUL.
type Patterns string

// PatternsOf converts a list.
func PatternsOf(list []string) Patterns {
	if len(list) == 0 {
		return ""
	}
	return Patterns(strings.Join(list, "\x00") + "\x00")
}

// List is the reverse of PatternsOf.
func (p Patterns) List() []string {
	if p == "" {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(p), "\x00"), "\x00")
}

// RawPath is a path that JSON carries in base64, because names need not be UTF-8.
type RawPath string

// MarshalJSON implements json.Marshaler.
func (p RawPath) MarshalJSON() ([]byte, error) { return json.Marshal([]byte(p)) }

// UnmarshalJSON implements json.Unmarshaler.
func (p *RawPath) UnmarshalJSON(text []byte) error {
	var raw []byte
	err := json.Unmarshal(text, &raw)
	*p = RawPath(raw)
	return err
}

// DiffReply is a page of differences. A directory precedes its entries, which are sorted by name.
type DiffReply struct {
	Changes []PathChange
	Cursor  string `json:",omitempty"` // empty on the last page
}

// DiffKind says how a path has changed.
type DiffKind string

// Kinds of changes. Times alone are not a change.
const (
	DiffAdded    DiffKind = "added"
	DiffRemoved  DiffKind = "removed"
	DiffModified DiffKind = "modified" // type, content, mode, owner or extended attributes
	DiffRenamed  DiffKind = "renamed"
)

// PathChange is one difference. Paths are absolute. They are bytes because names need not be UTF-8.
type PathChange struct {
	Kind    DiffKind
	Path    []byte
	OldPath []byte `json:",omitempty"` // with DiffRenamed
	// Written says that a file on both sides was written, even if with the same bytes, or
	// that a link's target or the type differs.
	Written  bool     `json:",omitempty"`
	Old, New FileInfo `json:",omitzero"`

	OldFile, NewFile *PastFile `json:",omitempty"` // with DiffCall.By

	// Folded, with DiffCall.FoldRoot, is the number of changes at and below Path for which this one stands.
	// Folded changes follow all others.
	Folded uint64 `json:",omitempty"`
	// Ignored marks, in a diff that folds, a change that is no source but has its own entry: an ignored file, or a hook in .git.
	Ignored bool `json:",omitempty"`
	// GitProgram says that the change can make git run a program, as a hook does. Such a change is never folded.
	GitProgram bool `json:",omitempty"`
}

// FileInfo is one side of a PathChange. It is zero if the path does not exist there.
type FileInfo struct {
	Mode     uint32 // type and permission bits
	UID, GID uint32 `json:",omitempty"`
	Size     uint64 `json:",omitempty"` // 0 for a directory
}

// MaxReadFile is the size of the largest file that CallReadFile returns.
const MaxReadFile = 4 << 20

// ReadFileCall asks for one side of a PathChange. It does not wait for mounts to flush.
type ReadFileCall struct {
	Group   uint32
	Version Version
	// MergeBase selects the state that a DiffCall without From compares the fork with.
	MergeBase bool `json:",omitempty"`
	Path      []byte
	Past      *PastFile `json:",omitempty"` // instead of Path
}

// ReadFileReply has the content of a file, or the target of a symbolic link.
type ReadFileReply struct{ Data []byte }

// MergeSide names the side that wins conflicts.
type MergeSide string

// Sides of a merge.
const (
	MergeOurs   MergeSide = "ours"   // the parent
	MergeTheirs MergeSide = "theirs" // the fork
)

// MergeCall applies to a fork's parent what the fork has changed since it was made or last merged.
type MergeCall struct {
	Group   uint32
	Drive   DriveID   // the fork
	Prefer  MergeSide `json:",omitempty"` // without it, a conflict stops the merge
	DryRun  bool      `json:",omitempty"`
	Force   bool      `json:",omitempty"` // also replace files that are in use
	Request uint64    `json:",omitempty"` // random, to recognize a repeated call

	Options *MergeOptions `json:",omitempty"`
	Author  string        `json:",omitempty"` // for the target's history
	Actor   string        `json:",omitempty"` // its name below Author
}

// MergeReply is the result of a merge or a rollback.
type MergeReply struct {
	Target  string // the drive that is changed
	Applied bool   // false after a dry run, and if conflicts stopped the merge

	Added, Modified, Removed uint64 // paths of the target

	ConflictCount uint64
	Conflicts     []Conflict `json:",omitempty"` // the first MaxListedConflicts
	KeptRefs      []KeptRef  `json:",omitempty"` // likewise
	// KeptCaches are the caches and build outputs with conflicting changes, of which the target's version stays.
	KeptCaches []RawPath `json:",omitempty"` // the first MaxListedConflicts
	// Skipped are temporary files whose change the result does not have: the lock file of a database
	// that was only opened, or a cache in a directory that the other side has removed.
	Skipped      []RawPath `json:",omitempty"` // likewise
	SkippedCount uint64    `json:",omitempty"`

	// GitPrograms are the changes of a merge or an update that can make git run a program, and LeftOutGitPrograms
	// are such changes that the options exclude. Each has the first MaxListedConflicts. Warning names them too.
	GitPrograms, LeftOutGitPrograms []RawPath `json:",omitempty"`

	// OnlyIgnored is set if a merge has listed unresolved conflicts, and a .gitignore of the source matches each of them.
	OnlyIgnored bool `json:",omitempty"`

	Resolved uint64 `json:",omitempty"` // conflicts that have a Resolution
	LeftOut  uint64 `json:",omitempty"` // changed files and directories that the options exclude

	Unchecked []string `json:",omitempty"` // see CheckUnusedReply
	Moment    int64    `json:",omitempty"` // see RevertCall
	Warning   string   `json:",omitempty"` // the history was cut, a time is not met exactly, the last merge was undone, or a push left no record
	Redone    string   `json:",omitempty"` // of a redo: the TimelineEntry.Via of what it takes back
}

// Conflict is a path that both sides have changed. For a directory that includes everything in it.
type Conflict struct {
	Path         []byte
	Ours, Theirs DiffKind
	Resolution   MergeSide `json:",omitempty"` // the side that wins, or MergeMarkers
	Reason       string    `json:",omitempty"` // why several files are one conflict
}

// KeptRef is a git ref that both sides have changed. The value that lost is in the new ref As.
type KeptRef struct {
	Repository []byte // the path of the git directory
	Ref, As    string
}

// CallCheckTokenName takes a TokenNameCall to the leader of the token's group.
// errs.Invalid: the name is that of another fork or snapshot than the token's.
const CallCheckTokenName = "CheckTokenName"

// TokenNameReply answers CallCheckTokenName. Servers of earlier releases leave it empty.
type TokenNameReply struct {
	IsFork bool `json:",omitempty"` // of the token's drive
}

// TokenNameCall has a token, and the name of the drive that its user wants.
type TokenNameCall struct {
	Token, Name string
	Exact       bool   `json:",omitempty"` // also refuse the names of unrelated drives
	Group       uint32 `json:",omitempty"` // instead of the token's, if the drive has moved
}
