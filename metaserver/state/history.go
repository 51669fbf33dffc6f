package state

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// This file connects the state machine with package history, which keeps the history of a drive.

// expiryBudget bounds the records of a history that one entry deletes.
const expiryBudget = 1024

// SetHistory turns a drive's history on or off, or changes how long it keeps changes; see meta.SetHistoryCall.
// The leader first has all mounts flush, so that buffered writes count as made before this command.
type SetHistory struct {
	Drive meta.DriveID
	Keep  int64 // nanoseconds
}

// Wire codes the fields in order.
func (x *SetHistory) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.I64(&x.Keep)
}

func (x *SetHistory) barriers() (flush, recall meta.DriveID) { return x.Drive, 0 }

func (x *SetHistory) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if err := CheckNotMerging(tx, x.Drive); err != nil {
		return nil, err
	}
	d, err := LiveDrive(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	if x.Keep < 0 || meta.IsHiddenDrive(d.Name) {
		return nil, errs.E("", errs.Invalid, "a history needs a drive that is no volume, and a time that is not negative", nil)
	}
	return nil, history.SetKeep(tx, d.Layer, layers.Origin{Drive: d.ID, Name: d.Name}, x.Keep, st.Now)
}

// LimitHistory sets the most space that a drive's history may keep; see meta.LimitHistoryCall.
type LimitHistory struct {
	Drive    meta.DriveID
	MaxBytes uint64
}

// Wire codes the fields in order.
func (x *LimitHistory) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U64(&x.MaxBytes)
}

func (x *LimitHistory) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	t, err := TimelineOf(tx, x.Drive)
	if err == nil {
		t.SetMaxBytes(tx, x.MaxBytes)
	}
	return nil, err
}

// SealHistory keeps the entries of a drive's log as they are, so that their IDs can be listed.
type SealHistory struct{ Drive meta.DriveID }

// Wire codes the drive.
func (x *SealHistory) Wire(c *wire.Coder) { wire.Uint(c, &x.Drive) }

func (x *SealHistory) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	t, err := TimelineOf(tx, x.Drive)
	if err == nil {
		t.Seal(tx)
	}
	return nil, err
}

// ExpireHistory gives up the changes of a drive from before a time, and deletes a bounded part of what
// has expired. The leader repeats it until nothing is left to delete.
type ExpireHistory struct {
	Drive  meta.DriveID
	Before int64
	Early  bool // the changes are not due yet, but a disk is nearly full, or the history exceeds its limit
}

// Wire codes the fields in order.
func (x *ExpireHistory) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.I64(&x.Before)
	c.Bool(&x.Early)
}

func (x *ExpireHistory) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	var d DriveState
	exists, err := load(tx, keyDrive(x.Drive), &d)
	if err != nil {
		return nil, err
	}
	return nil, x.expire(tx, st, m.version >= meta.GateStableEntryIDs && exists && !d.Dropped)
}

// expire does the work of apply. With keepsIDs, a history that is off keeps its head record, which has the next ID.
func (x *ExpireHistory) expire(tx kv.Tx, st tree.Stamp, keepsIDs bool) error {
	if err := CheckNotMerging(tx, x.Drive); err != nil { // the patch of an undo may name blocks that only the history keeps
		return err
	}
	t, err := history.Find(tx, x.Drive)
	if err != nil || t == nil {
		return err
	}
	if err = t.Expire(tx, x.Before, st.Now, x.Early, expiryBudget); err == nil && !keepsIDs {
		t.DeleteIfEmpty(tx)
	}
	return err
}

// dropHistory turns off the history of a drive that is deleted, and starts to delete it. The leader's expiry does the rest.
func (m *Machine) dropHistory(tx kv.Tx, st tree.Stamp, d *DriveState) error {
	if m.version < meta.GateHistory {
		return nil
	}
	if err := history.SetKeep(tx, d.Layer, layers.Origin{Drive: d.ID}, 0, st.Now); err != nil {
		return err
	}
	return (&ExpireHistory{Drive: d.ID}).expire(tx, st, false)
}

// recording has the Recorders that the operations of one Raft entry use. An entry may hold many
// operations, and they share one write of the history's last page.
type recording struct {
	now     int64 // the leader's time
	cache   *history.Cache
	byDrive map[meta.DriveID]*history.Recorder // those in use since the last flush; nil for a drive without history
}

func newRecording(now int64, cache *history.Cache) *recording {
	return &recording{now, cache, map[meta.DriveID]*history.Recorder{}}
}

// flush stores what the Recorders have buffered. It must run before anything else uses a history, and at the end of the entry.
func (r *recording) flush() (err error) {
	for _, recorder := range r.byDrive { // the order does not matter
		if recorder != nil {
			err = errors.Join(err, r.cache.Release(recorder))
		}
	}
	clear(r.byDrive)
	return err
}

// recorded calls apply, which executes op for the session s, and records the change if the drive keeps a history.
// apply gets the Recorder's view of the drive, or nil.
func (m *Machine) recorded(tx kv.Tx, s *Session, op meta.Op, batch *tree.Batch, apply func(head *layers.View) (meta.Result, error)) (meta.Result, error) {
	if m.version < meta.GateHistory {
		return apply(nil)
	}
	r, known := m.recording.byDrive[s.Drive]
	if !known {
		t, err := history.Find(tx, s.Drive)
		if err != nil {
			return nil, err
		} else if t.IsOn() {
			r = m.recording.cache.Recorder(tx, t, m.recording.now)
		}
		m.recording.byDrive[s.Drive] = r
	}
	if r == nil {
		return apply(nil)
	}
	if m.version < meta.GateHistoryStates {
		return r.Execute(s.Token.Author(), op, batch, apply)
	}
	if s.author == "" {
		s.author = history.AuthorOf(&s.Token, s.Client)
	}
	r.KeepsWritesOfDeleted, r.KeepsVersions, r.ListsAllNames = true, true, m.version >= meta.GateLinkHistory
	return r.Execute(s.author, op, batch, apply)
}

// keyPatchHistory is the key of the records in a patch that carry its changes for the history. The key is never stored.
func keyPatchHistory() []byte { return []byte{history.Prefix} }

// patchChangeBytes is the size of paths at which one of those records is full.
const patchChangeBytes = 8 << 10

// firstChanges returns the changes for the next record.
func firstChanges(all []tree.NameChange) []tree.NameChange {
	n := 0
	for size := 0; n < len(all) && size < patchChangeBytes; n++ {
		size += len(all[n].Op) + len(all[n].Path) + len(all[n].OldPath)
	}
	return all[:n]
}

// emitChanges returns a function for tree.MergePlan.OnChanges, which emits the records for the history.
// It returns nil if the drive keeps no history. result must have the merge's conflicts.
func emitChanges(v kv.View, drive meta.DriveID, o *tree.MergeOptions, result *meta.MergeReply, emit func(key, val []byte) error) (func([]tree.NameChange) error, error) {
	t, err := history.Find(v, drive)
	if !t.IsOn() {
		return nil, err
	}
	undone := history.UndoneBy(o.Revert, result)
	version, err := ClusterVersion(v)
	if err == nil && version >= meta.GateUndoRanges && o.Revert != nil && o.Revert.By != "" {
		err = undone.SetRange(v, t, o.Revert.Selection)
	}
	return func(all []tree.NameChange) error {
		if len(all) == 0 && o.Via == meta.ViaRedo { // only an entry in the log takes the undo off the stack
			all = []tree.NameChange{{Op: meta.AttrsSet, Dir: true, Ino: meta.RootIno}}
		}
		for len(all) > 0 {
			changes := firstChanges(all)
			all = all[len(changes):]
			p := history.Patch{Author: cmp.Or(o.Author, "unknown"), Via: cmp.Or(o.Via, "merge"), Undone: undone, Changes: changes}
			if err := emit(keyPatchHistory(), wire.Marshal(nil, recordVersion, &p)); err != nil {
				return err
			}
		}
		return nil
	}, err
}

// beginRecording returns the Recorder for a page of the patch, or nil if the drive keeps no history.
// Until the first page has been applied, it also takes the checkpoint before the merge, unless the history has that checkpoint.
func (x *Merge) beginRecording(tx kv.Tx, st tree.Stamp) (*history.Recorder, error) {
	if st.Version < meta.GateHistory {
		return nil, nil
	}
	t, err := history.Find(tx, x.Drive)
	if !t.IsOn() {
		return nil, err
	}
	r := history.NewRecorder(tx, t, st.Now, nil)
	if x.Advanced == 0 {
		err = r.BeginPatch()
	}
	return r, err
}

// recordPatch removes the records for the history from a page, and adds their changes to the history.
// These records precede all others in a patch, so the history is complete before any name changes.
func (x *Merge) recordPatch(tx kv.Tx, st tree.Stamp, page *StagePatch) error {
	r, err := x.beginRecording(tx, st)
	if r == nil {
		return err
	}
	for ; err == nil && len(page.Records) > 0 && bytes.Equal(page.Records[0].Key, keyPatchHistory()); page.Records = page.Records[1:] {
		var p history.Patch
		if err = decode(page.Records[0].Value, &p); err == nil {
			err = r.AddPatch(&p)
		}
	}
	return err
}

// TimelineOf returns the history of a drive, or errs.Invalid if it keeps none.
func TimelineOf(v kv.View, drive meta.DriveID) (*history.Timeline, error) {
	d, driveErr := LiveDrive(v, drive)
	t, err := history.Find(v, drive)
	if err = cmp.Or(driveErr, err); err == nil && !t.IsOn() {
		err = errs.E("", errs.Invalid, fmt.Sprintf("drive %q keeps no history", d.Name), nil).
			WithHint(fmt.Sprintf("record later changes with: agentdrive drive set %s --history 7d", d.Name))
	}
	return t, err
}

// revertOf returns what an undo, a restore or a redo must do.
func revertOf(v kv.View, q *meta.RevertCall) (history.Reversal, error) {
	t, err := TimelineOf(v, q.Drive)
	switch {
	case err != nil:
		return history.Reversal{}, err
	case q.IsRestore():
		return t.Restore(v, q)
	case q.Redo:
		return t.Redo(v, q.Root)
	}
	status, statusErr := t.Status(v)
	undo, err := t.Steps(v, q.Selection, q.Exact)
	if err = cmp.Or(statusErr, err); err == nil && len(undo.Steps) == 0 {
		err = errs.E("", errs.NotExist, fmt.Sprintf("the history has no such changes by %.100q", q.By), nil).WithHint("`agentdrive drive log` lists the changes and their authors")
	}
	if err != nil {
		return undo, err
	}
	undo.Moment = status.Start
	return undo, t.SubtractUndos(v, q.Selection, undo.Revert)
}

// warnOfUndoneMerge returns a meta.MergeReply.Warning for a merge into a drive.
func warnOfUndoneMerge(v kv.View, target meta.DriveID, via string, merge tree.Merge) (string, error) {
	t, err := history.Find(v, target)
	if !t.IsOn() || via == "" {
		return "", err
	}
	return t.WarnOfUndoneMerge(v, via, merge)
}

// diffOfAuthor lists the changes that an undo with the same selection would take back.
func diffOfAuthor(v kv.View, q *meta.DiffCall, contents *tree.MergeContents) ([]meta.PathChange, error) {
	if q.From != (meta.Version{}) || q.To.Snapshot != "" || q.Parent {
		return nil, errs.E("", errs.Invalid, "an author's changes are those of one drive", nil).WithHint("name the drive alone")
	}
	t, historyErr := TimelineOf(v, q.To.Drive)
	head, err := spaceOf(v, q.To)
	if err := cmp.Or(historyErr, err); err != nil {
		return nil, err
	}
	revert, err := t.Steps(v, q.Selection(), false)
	if err != nil {
		return nil, err
	}
	return revert.Diff(v, head, q, contents)
}

// pastFile returns the version that stores a file which diffOfAuthor has listed, and the file's attributes.
// It returns errs.Range if that version has expired since.
func pastFile(v kv.View, head tree.Space, f *meta.PastFile) (tree.Space, meta.Attr, error) {
	at := tree.Space{Layer: head.Layer, Pin: layers.Pin(f.Pin)}
	if alive, err := layers.HasPin(v, layers.Point{Layer: at.Layer, Pin: at.Pin}); err != nil || !alive && at.Pin != 0 {
		return at, meta.Attr{}, cmp.Or[error](err, errs.E("", errs.Range, "that version has expired", nil).WithHint("start the diff again"))
	}
	res, err := at.Read(v, &meta.GetAttr{Ino: f.Ino})
	if err != nil {
		return at, meta.Attr{}, err
	}
	return at, res.(*meta.AttrResult).Attr, nil
}
