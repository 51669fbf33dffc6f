package timeline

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
	// maxRecords ends an interval, which a query sorts and an expiry deletes at once.
	maxRecords = 1024
	// timePrecision is how old the time of a record may be before a further write updates it.
	timePrecision = int64(time.Second)
)

// Recorder records the operations on one drive. Nothing else may use the
// drive's history, or change the drive, until Flush.
type Recorder struct {
	log
	now   int64
	paths *tree.PathFinder
	head  *layers.View // of the newest interval; nil until an operation needs it
}

// NewRecorder takes a timeline that is on. now is the leader's time, and names may be nil.
func NewRecorder(tx kv.Tx, t *Timeline, now int64, names *tree.NameCache) *Recorder {
	return &Recorder{
		log: log{Timeline: t, tx: tx, pages: map[uint64]*page{}},
		now: max(now, t.Changed, t.Began), paths: tree.NewPathFinder(tx, tree.Space{Layer: t.Layer}, names),
	}
}

// beginInterval takes a moment.
func (r *Recorder) beginInterval() error {
	if err := r.flushHead(); err != nil {
		return err
	}
	l, err := layers.Get(r.tx, r.Layer)
	if err == nil {
		r.addMoment(moment{Pin: l.AddPin(r.tx).Pin, Changed: r.Changed, Taken: r.now})
	}
	return err
}

func (r *Recorder) addMoment(m moment) {
	r.Last++
	r.Began, r.Records, r.Author, r.Exclusive, r.Sealed = m.Taken, 0, "", false, false
	m.Start, r.positions, r.modified = r.Next, nil, true
	store(r.tx, r.momentKey(r.Last), &m)
}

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

// Execute runs apply, which executes op, and records what it has changed. It first takes a moment
// if op could not be told apart from the changes since the last one.
func (r *Recorder) Execute(author string, op meta.Op, apply func(head *layers.View) (meta.Result, error)) (meta.Result, error) {
	change, err := r.paths.Before(op)
	if err != nil {
		return nil, err
	} else if change == nil {
		return r.run(apply)
	}
	// A hard link has other paths, and a directory's rename changes those of all that is in it.
	exclusive, alone := change.Linked, change.Op == meta.Renamed && change.Dir
	ends, err := r.endsInterval(author, change)
	if r.Records > 0 && (ends || alone || exclusive && r.Author != author) && err == nil {
		err = r.beginInterval()
	}
	if err != nil {
		return nil, err
	}
	res, err := r.run(apply)
	if err != nil || !r.paths.After(change, res) {
		return res, err
	}
	if err := r.add(author, "", change); err != nil {
		return nil, err
	}
	r.Exclusive, r.Sealed = r.Exclusive || exclusive, alone
	return res, nil
}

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

// truncate bounds the size of a record.
func truncate(path string) string {
	if len(path) <= meta.MaxPath {
		return path
	}
	return path[:strings.LastIndexByte(path[:meta.MaxPath], '/')]
}

func (r *Recorder) add(author, via string, c *tree.NameChange) error {
	if r.Records == 0 {
		r.Author, r.Began = author, r.now
	} else if r.Author != author {
		r.Author = ""
	}
	r.Changed, r.modified = r.now, true
	rec := record{Ino: c.Ino, Truncated: max(len(c.Path), len(c.OldPath)) > meta.MaxPath, TimelineEntry: meta.TimelineEntry{
		Time: r.now, First: r.now, Author: author, Via: via, Op: c.Op, Dir: c.Dir,
		Path: meta.RawPath(truncate(c.Path)), OldPath: meta.RawPath(truncate(c.OldPath)),
	}}
	if (c.Op == meta.Written || c.Op == meta.AttrsSet) && via == "" {
		if joined, err := r.join(&rec); joined || err != nil {
			return err
		}
	} else if c.Op == meta.Renamed {
		departure := rec
		departure.Departure = true
		if err := r.append(departure); err != nil {
			return err
		}
	}
	return r.append(rec)
}

// join makes a write part of the file's last record, if that is in this interval. Otherwise it may supersede that.
func (r *Recorder) join(rec *record) (joined bool, _ error) {
	last, err := r.lastInInterval(rec.path())
	if err != nil {
		return false, err
	} else if last == nil {
		return false, r.supersede(rec)
	}
	if last.Ino != rec.Ino || last.Path != rec.Path || last.Op == meta.Renamed || last.Op == meta.Removed {
		return false, nil
	}
	if last.Op == meta.AttrsSet && rec.Op == meta.Written {
		last.Op = meta.Written
		r.noteWrite(last)
	} else if r.now-last.Time < timePrecision {
		return true, nil
	}
	last.Time = r.now
	r.touch(last)
	return true, nil
}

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

// Patch is the changes in a page of a merge's patch, as the leader has planned them.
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

// BeginPatch must come before the first page of a patch is applied.
func (r *Recorder) BeginPatch() error {
	if r.Records == 0 {
		return nil
	}
	if err := r.beginInterval(); err != nil {
		return err
	}
	return r.Flush()
}

// AddPatch records changes of the patch that has begun. No state within it is a moment.
func (r *Recorder) AddPatch(p *Patch) error {
	if err := r.noteUndone(p.Undone); err != nil {
		return err
	}
	for i := range p.Changes {
		if r.Records >= maxRecords {
			m, err := r.moment(r.tx, r.Last)
			if err == nil {
				err = layers.Retain(r.tx, layers.Point{Layer: r.Layer, Pin: m.Pin})
			}
			if err != nil {
				return err
			}
			m.Continues = true
			r.addMoment(m)
		}
		if err := r.add(p.Author, p.Via, &p.Changes[i]); err != nil {
			return err
		}
		r.Sealed = true
	}
	return r.Flush()
}
