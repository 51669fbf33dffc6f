package history

import (
	"cmp"
	"strings"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

const (
	// maxRecords ends an interval. It bounds the work of a query, which sorts an interval's records,
	// and of an expiry, which deletes them in one entry.
	maxRecords = 1024
	// timePrecision is how old the time in a record may be before a further write to the file updates it.
	// It applies only without Recorder.KeepsVersions: a restore needs the exact time to tell which checkpoint it may use.
	timePrecision = int64(time.Second)
)

// Recorder records the operations on one drive. It buffers its writes, so until Flush nothing
// else may use the drive's history, or change the drive.
type Recorder struct {
	// KeepsWritesOfDeleted needs meta.ClusterV5. A removal that deletes a file then leaves the path's
	// kindWrite key to expiry, which saves a random read. No later file at that path has the same inode, so none continues the write.
	KeepsWritesOfDeleted bool
	// KeepsVersions needs meta.ClusterV5, and turns on what versions.go describes.
	KeepsVersions bool
	// ListsAllNames needs meta.ClusterV6. A change of a file with hard links then gets a record under each name.
	ListsAllNames bool

	log
	now   int64
	paths *tree.PathFinder
	head  *layers.View // the live drive, opened after the newest checkpoint; nil until an operation needs it
}

// NewRecorder takes a history that is on. now is the leader's time; if a new leader's clock is behind,
// the Recorder uses the history's latest time instead, so that times never go back. names may be nil.
func NewRecorder(tx kv.Tx, t *Timeline, now int64, names *tree.NameCache) *Recorder {
	return &Recorder{
		log: log{Timeline: t, tx: tx, pages: map[uint64]*page{}},
		now: max(now, t.Changed, t.Began), paths: tree.NewPathFinder(tx, tree.Space{Layer: t.Layer}, names),
	}
}

// beginInterval takes a checkpoint: it pins the drive as it is now.
func (r *Recorder) beginInterval() error {
	if err := r.flushHead(); err != nil {
		return err
	}
	l, err := layers.Get(r.tx, r.Layer)
	if err == nil {
		r.addCheckpoint(checkpoint{Pin: l.AddPin(r.tx).Pin, Changed: r.Changed, Taken: r.now})
	}
	return err
}

func (r *Recorder) addCheckpoint(cp checkpoint) {
	r.Last++
	r.Began, r.Records, r.Author, r.Exclusive, r.Sealed = cp.Taken, 0, "", false, false
	cp.Start, r.positions, r.modified = r.Next, nil, true
	store(r.tx, r.checkpointKey(r.Last), &cp)
}

// flushHead writes what the view of the drive has deferred. That must precede a new pin.
func (r *Recorder) flushHead() (err error) {
	if r.head != nil {
		err, r.head = r.head.Flush(r.tx), nil
	}
	return err
}

// Flush writes what has been recorded.
func (r *Recorder) Flush() error {
	r.flush()
	return r.flushHead()
}

// Execute calls apply, which executes op, and records what op has changed. It first takes a
// checkpoint if op could not be told apart from the other changes in the newest interval.
// batch has what earlier operations have not written yet, which that checkpoint must include.
func (r *Recorder) Execute(author string, op meta.Op, batch *tree.Batch, apply func(head *layers.View) (meta.Result, error)) (meta.Result, error) {
	change, err := r.paths.Before(op)
	if err != nil {
		return nil, err
	} else if change == nil {
		return r.run(apply)
	}
	// Two kinds of change affect paths that their record does not name. A write to a file with hard links
	// shows under its other names, so the interval admits no other author. The rename of a directory
	// changes the path of all that is inside it, so the interval admits no other change.
	exclusive, alone := change.Linked, change.Op == meta.Renamed && change.Dir
	ends, err := r.endsInterval(author, change)
	var temporary *record
	if r.KeepsVersions && err == nil {
		if temporary, err = r.temporaryOf(author, change); !ends && err == nil {
			ends, err = r.keepsVersion(change, temporary, batch)
		}
	}
	if r.Records > 0 && (ends || alone || exclusive && r.Author != author) && err == nil {
		if err = batch.Flush(); err == nil {
			err = r.beginInterval()
		}
	}
	if err != nil {
		return nil, err
	}
	res, err := r.run(apply)
	if err != nil || !r.paths.After(change, res) {
		return res, err
	}
	var saved uint64
	if temporary != nil {
		if err := r.hide(temporary); err != nil {
			return nil, err
		}
		saved = temporary.position
	}
	if err := r.add(author, "", change, saved); err != nil {
		return nil, err
	}
	r.Exclusive, r.Sealed = r.Exclusive || exclusive, alone
	if change.Linked && r.ListsAllNames {
		err = r.addUnderOtherNames(author, *change)
	}
	return res, err
}

// run calls apply with the view of the live drive, which it opens once for each interval.
func (r *Recorder) run(apply func(head *layers.View) (meta.Result, error)) (_ meta.Result, err error) {
	if r.head == nil {
		if r.head, err = layers.Open(r.tx, layers.Point{Layer: r.Layer, Pin: layers.Head}); err != nil {
			return nil, err
		}
		if r.head != nil {
			r.head.Defer()
		}
	}
	return apply(r.head)
}

// endsInterval reports whether a change needs a new interval: because the newest interval is closed to
// this author, is full or old, or has another author's change of the same path.
func (r *Recorder) endsInterval(author string, c *tree.NameChange) (bool, error) {
	if r.Sealed || r.Exclusive && r.Author != author || r.Records >= maxRecords || r.now-r.Began >= int64(meta.HistoryInterval) {
		return true, nil
	}
	for _, path := range []string{c.Path, cmp.Or(c.OldPath, c.Path)} {
		if last, err := r.lastInInterval(truncate(path)); err != nil || last != nil && last.Author != author {
			return true, err
		}
	}
	return false, nil
}

// truncate bounds the size of a record. It shortens a path that is too long to a directory above it.
func truncate(path string) string {
	if len(path) <= meta.MaxPath {
		return path
	}
	return path[:strings.LastIndexByte(path[:meta.MaxPath], '/')]
}

// add records a change that has happened. via names the merge or undo that made it, if any.
// A rename gets a record at each of its paths, so that a query for either path finds it.
// temporary is the position of the temporary file's creation if the change is a save by rename, and otherwise 0.
func (r *Recorder) add(author, via string, c *tree.NameChange, temporary uint64) error {
	if r.Records == 0 {
		r.Author, r.Began = author, r.now
	} else if r.Author != author {
		r.Author = ""
	}
	r.Changed, r.modified = r.now, true
	rec := record{Ino: c.Ino, Continues: temporary, Truncated: max(len(c.Path), len(c.OldPath)) > meta.MaxPath, TimelineEntry: meta.TimelineEntry{
		Time: r.now, First: r.now, Author: author, Via: via, Op: c.Op, Dir: c.Dir,
		Path: meta.RawPath(truncate(c.Path)), OldPath: meta.RawPath(truncate(c.OldPath)),
	}}
	rewrites := r.KeepsVersions && c.Op == meta.Written && c.Discards
	if (c.Op == meta.Written || c.Op == meta.AttrsSet) && via == "" {
		if joined, err := r.join(&rec, rewrites); joined || err != nil {
			return err
		}
	} else if c.Op == meta.Renamed {
		departure := rec
		departure.Departure = true
		r.noteWrite(&departure, r.Next)
		if err := r.append(departure); err != nil {
			return err
		}
	}
	if rewrites { // like a creation, it stays in the listing when later writes follow
		r.tx.Delete(r.writeKey(rec.path()))
	} else if !c.Deleted || !r.KeepsWritesOfDeleted {
		r.noteWrite(&rec, r.Next)
	}
	return r.append(rec)
}

// join makes a write or a change of attributes part of the file's last record, if that record is
// in the newest interval, and reports whether it did. For example, creating a file and writing to it
// ten times leaves one record. If the last record is in an older interval, rec may supersede it, unless rec rewrites the file.
func (r *Recorder) join(rec *record, rewrites bool) (joined bool, _ error) {
	last, err := r.lastInInterval(rec.path())
	if err != nil || last == nil && rewrites {
		return false, err
	} else if last == nil {
		return false, r.supersede(rec)
	}
	if last.Ino != rec.Ino || last.Path != rec.Path || last.Op == meta.Renamed || last.Op == meta.Removed {
		return false, nil
	}
	if last.Op == meta.AttrsSet && rec.Op == meta.Written {
		last.Op = meta.Written
		r.noteWrite(last, last.position)
	} else if r.now == last.Time || r.now-last.Time < timePrecision && !r.KeepsVersions {
		return true, nil
	}
	last.Time = r.now
	r.touch(last)
	return true, nil
}

// supersede links a write to the same author's previous write of the file, and hides that older record.
// A log file that grows for an hour has a record in each of 720 intervals. A listing then shows only
// the last, with the time of the first, while an undo follows the links to all of them.
func (r *Recorder) supersede(rec *record) error {
	if rec.Op != meta.Written {
		return nil
	}
	last, err := r.lastWrite(rec.path())
	if last == nil || last.Interval < r.First || last.Path != rec.Path || last.Ino != rec.Ino || last.Author != rec.Author {
		return err
	}
	rec.First, rec.Continues = last.First, last.position
	return r.hide(last)
}

// Patch is some of the changes of a merge, a rollback or an undo. The leader plans them, and they
// travel among the records of the merge's patch, because a replica sees only keys and values.
type Patch struct {
	Author, Via string
	Undone      Undone
	Changes     []tree.NameChange
}

// Wire codes the fields in order.
func (p *Patch) Wire(c *wire.Coder) {
	c.String(&p.Author)
	c.String(&p.Via)
	p.Undone.Wire(c)
	wire.List(c, &p.Changes, func(c *wire.Coder, x *tree.NameChange) {
		c.String((*string)(&x.Op))
		c.String(&x.Path)
		c.String(&x.OldPath)
		c.Bool(&x.Dir)
	})
}

// BeginPatch takes the checkpoint before a merge, unless the newest interval is still empty.
// It must be called before the first page of the patch is applied.
func (r *Recorder) BeginPatch() error {
	if r.Records == 0 {
		return nil
	}
	if err := r.beginInterval(); err != nil {
		return err
	}
	return r.Flush()
}

// AddPatch records changes of the merge that has begun. If they fill an interval, the next interval
// repeats the same checkpoint, because no state in the middle of a merge may be restored.
func (r *Recorder) AddPatch(p *Patch) error {
	if err := r.noteUndone(p.Undone); err != nil {
		return err
	}
	for i := range p.Changes {
		if r.Records >= maxRecords {
			cp, err := r.checkpoint(r.tx, r.Last)
			if err == nil {
				err = layers.Retain(r.tx, layers.Point{Layer: r.Layer, Pin: cp.Pin})
			}
			if err != nil {
				return err
			}
			cp.Continues = true
			r.addCheckpoint(cp)
		}
		if err := r.add(p.Author, p.Via, &p.Changes[i], 0); err != nil {
			return err
		}
		r.Sealed = true
	}
	return r.Flush()
}
